"""Runs one trial of each scenario in `deploy/drills`, and `drill chaos` for each seed, on a deployed cluster.
The faults go through the admin API. Each drill must pass, state that in all three reports, and leave the
cluster as it was. The parameter `short` selects less load and shorter windows.
"""

import functools

import pytest

from support.drills.deployment import deployed, small_playground
from support.drills.drill import SHORT, Drill, check, run_cases
from support.drills.handle import Cluster
from support.meridian import ROOT

SCENARIOS = {file.stem: file for file in sorted((ROOT / "deploy/drills").glob("*.toml"))}
# Writes per second. Nine secured nodes on two cores are overloaded at the default of 300, before any fault.
RATE = 50


def run_drill(cluster: Cluster, *words: object) -> str:
    with Drill(cluster, *words, "--yes") as drill:
        trials = drill.finish("passed")["trials"]
    check(trials, "the report has no trial")
    check(all(trial["lost"] == 0 for trial in trials), "the drill passed although writes were lost")
    figures = {name: trials[0][name] for name in ("rto_ms", "rpo_ms", "rpo_writes", "failed", "unknown")}
    return ", ".join(f"{name} {'-' if value is None else round(value)}" for name, value in figures.items())


def run_drills(cluster: Cluster, drills: dict[str, list[object]], short: bool) -> None:
    cluster.create_table()
    run = functools.partial(run_drill, cluster)
    options = SHORT if short else ["--rate", RATE, "--update-rate", RATE // 5]
    run_cases(cluster, {name: functools.partial(run, *words, *options) for name, words in drills.items()})


@pytest.mark.soak(minutes=15)
@pytest.mark.root(namespaces=True)
def test_scenarios(program, folder, scenarios="", short=False, playground=False):
    """`scenarios` selects some files of `deploy/drills`, without their suffix and separated by commas."""
    names = scenarios.split(",") if scenarios else SCENARIOS
    drills = {name: ["run", SCENARIOS[name], "--trials", 1] for name in names}
    check(drills, "deploy/drills has no scenario")
    with (small_playground if playground else deployed)(program, folder) as cluster:
        run_drills(cluster, drills, short)


@pytest.mark.soak(minutes=13)
@pytest.mark.root(namespaces=True)
def test_chaos(program, folder, seeds="1,2,3", minutes=3, short=False, playground=False):
    drills = {f"seed {seed}": ["chaos", "--minutes", minutes, "--seed", seed] for seed in seeds.split(",")}
    comparing = functools.partial(deployed, extra="compare_interval_s = 10\n")
    with (small_playground if playground else comparing)(program, folder) as cluster:
        run_drills(cluster, drills, short)
        if not playground:
            check_background_comparisons(cluster)
        cluster.admin("compare", "run", "--timeout", "2m")


def check_background_comparisons(cluster: Cluster) -> None:
    metrics = [cluster.metrics(node["admin"]) for node in cluster.nodes()]
    for scope in "replicas", "regions":
        series = f'meridian_comparisons_total{{scope="{scope}",outcome="equal"}}'
        count = sum(samples.get(series, 0) for samples in metrics)
        print(f"{count:.0f} comparisons of {scope} completed since the nodes last started")
        check(count > 0, f"no comparison of {scope} completed")
    # Unlike the metrics, the logs survive the crashes.
    for node in cluster.nodes():
        lines = (cluster.folder / f"node-{node['id']}.log").read_text().splitlines()
        found = [line for line in lines if "replicas_differ" in line]
        check(not found, f"node {node['id']} reported differences: {found}")
