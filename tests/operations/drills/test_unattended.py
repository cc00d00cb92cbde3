"""Unattended drills on one playground: the cluster undoes those that fall silent, and records every run."""

import json
import shutil
import signal
import time
from collections.abc import Callable

import pytest

from operations.drills.test_monitor import kill_region, restore_region, running_monitor
from support.drills.deployment import small_playground
from support.drills.drill import LIGHT, Drill, clean_up
from support.drills.handle import TABLE, Cluster
from support.meridian import until

LEASE_S = 10
EVACUATION = '[[step]]\naction = "evacuate"\n[[step]]\nat = "900s"\naction = "failback"\n'
CRASH = '[[step]]\nfault = "crash"\nfor = "500s"\n'
LENIENT = ["--trials", 1, *LIGHT, "--p99-limit", "5s"]
# The capacity of a busy machine can make the cluster unready for a while.
ATTEMPTS = 5


def get(cluster: Cluster, path: str) -> dict:
    """Asks the last region, which no drill disrupts."""
    return json.loads(cluster.get(cluster.nodes()[-1]["admin"] + path))


def runs(cluster: Cluster) -> list[dict]:
    """Without the runs that were skipped because the machine was busy."""
    return [
        run for run in get(cluster, "/admin/runs")["runs"] if "not ready for" not in (run["reason"] or "")
    ]


def holder(cluster: Cluster) -> dict | None:
    return get(cluster, "/admin/drill")["holder"]


def state_of(cluster: Cluster, name: str) -> str:
    regions = get(cluster, "/admin/regions")["regions"]
    return next(region["state"] for region in regions if region["name"] == name)


def home_state(cluster: Cluster) -> str:
    return state_of(cluster, cluster.regions[0])


def write_regions(cluster: Cluster) -> dict[str, str]:
    routes = get(cluster, "/admin/regions").get("table_routes", [])
    return {route["table"]: route["write_region"] for route in routes}


def scenario(cluster: Cluster, steps: str) -> list[object]:
    file = cluster.folder / "scenario.toml"
    file.write_text(f'name = "scheduled"\n{steps}')
    return ["run", file, "--lease", f"{LEASE_S}s"]


def begun(cluster: Cluster, words: list[object], has_begun: Callable[[], object] = lambda: False) -> Drill:
    """An unattended drill that meets the condition, or has ended although the cluster was ready."""
    for _ in range(ATTEMPTS):
        drill = Drill(cluster, *words, "--unattended", "--allow-lost-updates", "*", *LENIENT)
        until("the drill begins", lambda drill=drill: drill.process.poll() is not None or has_begun(), 600)
        if drill.process.poll() != 4 or "not ready for" not in drill.finish("skipped")["error"]:
            return drill
        time.sleep(20)
    raise AssertionError(drill.describe_exit())


def await_undo(cluster: Cluster, before: dict) -> dict:
    until("the cluster has undone the drill", lambda: holder(cluster) is None, 300)
    cluster.expect_state(before, 120)
    run = runs(cluster)[-1]
    assert (run["verdict"], run["is_undo_abandoned"]) == ("undone", False), run
    return run


@pytest.mark.soak(minutes=5)
def test_a_killed_evacuation_is_undone_and_the_series_is_reported(program, folder, passes=2):
    with small_playground(program, folder) as cluster:
        home, other, _ = cluster.regions
        cluster.create_table()
        cluster.client().create_table("pinned", cluster.regions[1:])
        until("the table has a write region", lambda: cluster.admin("table", "move", "pinned", "--to", home))
        before = cluster.healthy_state()

        with begun(
            cluster, scenario(cluster, EVACUATION), lambda: home_state(cluster) == "Evacuated"
        ) as drill:
            drill.check_running()
            assert write_regions(cluster)["pinned"] != home
            listed = [one["id"] for one in cluster.admin("operations")["operations"]]
            assert f"drill/{holder(cluster)['id']}" in listed
        shutil.rmtree(folder / "journals")
        assert await_undo(cluster, before)["region"] == home
        assert write_regions(cluster) == {"pinned": home}

        until("the table moves", lambda: cluster.admin("table", "move", "pinned", "--to", other))
        cluster.client().create_table("scratch", [])
        before = cluster.healthy_state()
        with begun(cluster, ["region-loss"]) as drill:
            assert "does not name: scratch;" in drill.finish("skipped")["error"]
        for _ in range(passes):
            with begun(cluster, ["region-loss", "--allow-unavailable", "scr*"]) as drill:
                drill.finish("passed")
            cluster.expect_state(before)
        with running_monitor(cluster) as monitor:
            monitor.wait_until_quiet()
            kill_region(cluster, monitor, tolerance_ms=60_000)
            restore_region(cluster)
            until("the outage is recorded", lambda: runs(cluster)[-1]["kind"] == "outage", 120)
            # The handover of the failback can count as a short outage, which must end first.
            monitor.wait_until_quiet()

        *drills, outage = series = runs(cluster)[: passes + 3]
        assert [run["verdict"] for run in drills] == ["undone", "skipped", *["passed"] * passes], series
        assert all(run["kind"] == "drill" and run["is_unattended"] and run["version"] for run in drills)
        assert outage["kind"] == "outage" and outage["rto_ms"] > 0, outage
        for run in drills[2:]:
            outcomes = {one["table"]: one["outcome"] for one in run["tables"]}
            assert (run["region"], run["is_planned"]) == (home, False) and run["rto_ms"] > 0, run
            assert outcomes["scratch"] == "unavailable" and outcomes[TABLE] in ("recovered", "unaffected"), (
                run
            )
        measured = get(cluster, "/admin/runs/measurements")["measurements"]
        assert (home, TABLE) in {(one["region"], one["table"]) for one in measured}
        gauge = f'meridian_last_run_rto_seconds{{lost_region="{home}",kind="drill"}}'
        until("the RTO is exported", lambda: cluster.metrics(cluster.nodes()[-1]["admin"]).get(gauge))

        cluster.run("report", "--report", folder / "period")
        report = json.loads((folder / "period/report.json").read_text())
        summary = lambda listed: [(run["id"], run["verdict"]) for run in listed]
        assert summary(report["runs"]) == summary(get(cluster, "/admin/runs")["runs"])
        verdicts = {one["table"]: one["verdict"] for one in report["tables"]}
        assert (verdicts[TABLE], verdicts["scratch"]) == ("no_objective", "unavailable"), verdicts
        page = (folder / "period/report.html").read_text()
        assert "undone" in page and "skipped" in page


@pytest.mark.soak(minutes=3)
def test_a_paused_drill_is_undone_and_fenced(program, folder):
    with small_playground(program, folder) as cluster:
        cluster.create_table()
        before, home = cluster.healthy_state(), cluster.regions[0]
        steps = CRASH + '[[step]]\nat = "45s"\naction = "fail"\n'
        with begun(cluster, scenario(cluster, steps), lambda: cluster.router()["region"] != home) as drill:
            with Drill(cluster, "evacuate", "--unattended") as second:
                assert "another drill is running" in second.finish("skipped")["error"]
            drill.check_running()
            drill.process.send_signal(signal.SIGSTOP)
            resumes = time.monotonic() + 45
            until("the cluster has undone the drill", lambda: holder(cluster) is None, 300)
            cluster.expect_state(before, 120)
            epochs = lambda: [region["epoch"] for region in get(cluster, "/admin/regions")["regions"]]
            undone = epochs()
            time.sleep(max(0, resumes - time.monotonic()))
            drill.process.send_signal(signal.SIGCONT)
            assert "lease has expired" in drill.finish("failed")["error"]
        assert epochs() == undone
        assert [run["verdict"] for run in runs(cluster)] == ["undone", "skipped"]


@pytest.mark.soak(minutes=3)
def test_a_drill_outlasts_its_loss_of_the_majority_but_not_a_foreign_failure(program, folder):
    with small_playground(program, folder) as cluster:
        before, (home, other, last) = cluster.healthy_state(), cluster.regions
        steps = "".join(f'{CRASH}region = "{region}"\n' for region in (home, other))
        are_down = lambda: cluster.faults(home) and cluster.faults(other)
        with begun(cluster, scenario(cluster, steps), are_down) as drill:
            time.sleep(3 * LEASE_S)
            drill.check_running()
            assert are_down()
            (node,) = cluster.nodes(last)
            cluster.admin("fault", "start", "blackhole", "--node", node["id"], "--for", "20s")
            assert "which the drill did not cause" in drill.finish("failed")["error"]
        # The foreign failure is the operator's to repair, and no global table can be deleted until then.
        until("the faults have ended", lambda: not cluster.faults(last), 120)
        if state_of(cluster, last) == "Lost":
            until("the region is back", lambda: cluster.admin("region", "failback", last), 120)
        clean_up(cluster)
        cluster.expect_state({"faults": [], "tables": before["tables"], "regions": before["regions"]}, 120)
        assert [run["verdict"] for run in runs(cluster)] == ["failed"]


@pytest.mark.soak(minutes=2)
def test_cleanup_needs_no_state_directory_and_a_new_drill_no_expiry(program, folder):
    with small_playground(program, folder) as cluster:
        before = cluster.healthy_state()
        is_evacuated = lambda: home_state(cluster) == "Evacuated"
        with begun(cluster, scenario(cluster, EVACUATION), is_evacuated) as drill:
            drill.check_running()
        shutil.rmtree(folder / "journals")
        clean_up(cluster)
        assert holder(cluster) is None and home_state(cluster) == "Active"
        await_undo(cluster, before)

        with Drill(cluster, "run", folder / "scenario.toml", "--lease", "60m", *LENIENT) as drill:
            until("the region is evacuated", lambda: drill.check_running() or is_evacuated(), 180)
        with Drill(cluster, "evacuate", *LENIENT) as drill:
            drill.finish("passed")
        assert [run["verdict"] for run in runs(cluster)] == ["undone", "undone", "passed"]
