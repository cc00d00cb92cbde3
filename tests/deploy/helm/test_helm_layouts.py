"""The playbooks and the chart give each reference layout the same settings."""

import json
import re
import textwrap

import pytest

from deploy.helm.support.control_plane import run
from deploy.helm.support.release import CHART
from support.meridian import ROOT

pytestmark = [pytest.mark.soak, pytest.mark.requires("helm")]

# Addresses, ids and paths depend on the platform. For these settings, only their presence is compared.
LOCAL = re.compile(r"node_id|seeds|(listen|advertise)(_\w+)?|(admin_)?endpoints|\w+_file|data_dir")


def effective(program, command, config, etc, folder, *overrides):
    """The lines of `--print-config`, in order, for a configuration whose files are those in `etc`."""
    file = folder / "config.toml"
    file.write_text(re.sub(r"/etc/meridian/(secrets/|tls/)?", f"{etc}/", config))
    words = [word for override in overrides for word in ("--set", override)]
    printed = run(program, command, "--config", file, "--print-config", *words).stdout
    names = (line.split(" = ")[0] for line in printed.splitlines())
    lines = zip(names, printed.splitlines(), strict=True)
    return [name if LOCAL.fullmatch(name) else line for name, line in lines]


def config_in(manifest, name):
    """A file of one of the manifest's ConfigMaps, or None."""
    found = re.search(rf"^  {name}: \|\n((?:    .*\n|\n)+)", manifest, re.M)
    return found and textwrap.dedent(found[1])


@pytest.mark.parametrize("layout", ["three-regions", "witness", "standby"])
def test_the_chart_matches_the_topology(program, folder, layout):
    run(program, "deploy", "init", "--layout", layout, folder / "topology.toml")
    words = ["deploy", "render", folder / "topology.toml", "--out", folder / "out", "--output", "json"]
    summary = json.loads(run(program, *words).stdout)
    regions = list(dict.fromkeys(node["region"] for node in summary["nodes"]))
    releases = ROOT / "deploy/helm/layouts" / layout
    assert {file.stem for file in releases.iterdir()} == set(regions)
    routers = iter(re.search(r"//(.*):", url)[1] for url in summary["routers"])
    listed = []

    for region in regions:
        values = releases / f"{region}.yaml"
        run("helm", "lint", "--strict", CHART, "--values", values)
        manifest = run("helm", "template", "meridian", CHART, "--namespace=db", "--values", values).stdout
        nodes = [node for node in summary["nodes"] if node["region"] == region]
        assert int(re.search(r"replicas: (\d+)\n  ordinals:", manifest)[1]) == len(nodes)
        # One release creates the cluster, from all nodes.
        expected = [f"--nodes={len(summary['nodes'])}", *["--witness=witness"] * (layout == "witness")]
        arguments = re.findall(r"--(?:nodes|witness)=\w+", manifest)
        assert arguments == (expected if region == regions[0] else [])
        cluster = json.loads(config_in(manifest, "cluster.json"))
        listed.append({node["admin"] for one in cluster["regions"] for node in one["nodes"]})

        etc = folder / "out/hosts" / nodes[0]["address"]
        # What the StatefulSet sets in the environment.
        pod = [f"advertise_{listener}=pod:8000" for listener in ("client", "admin", "peer")]
        pod += [f"node_id={nodes[0]['id']}", f"tls.certificate_file={etc}/tls.crt"]
        pod += [f"tls.key_file={etc}/tls.key"]
        of_chart = effective(program, "serve", config_in(manifest, "node.toml"), etc, folder, *pod)
        assert of_chart == effective(program, "serve", (etc / "node.toml").read_text(), etc, folder)

        router = config_in(manifest, "router.toml")
        assert (router is None) == (region == "witness")
        if router:
            etc = folder / "out/hosts" / next(routers)
            of_chart = effective(program, "router", router, etc, folder)
            assert of_chart == effective(program, "router", (etc / "router.toml").read_text(), etc, folder)

    assert all(nodes == listed[0] for nodes in listed), "the releases disagree about the nodes"
