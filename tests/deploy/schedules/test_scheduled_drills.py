"""Runs the commands of the systemd unit and of the chart's CronJob against each reference layout.

The layouts run from their rendered files, with TLS and access keys, on loopback addresses. Only paths and
addresses are replaced. `test_playbook_drill.py` runs the unit under systemd itself.
"""

import datetime
import json
import re
import shutil
import subprocess
import textwrap
import time

import pytest

from deploy.helm.support.release import CHART
from support.drills.client import Load
from support.drills.deployment import add_access_key
from support.drills.drill import LIGHT
from support.drills.handle import TABLE
from support.drills.layout import LAYOUTS, Layout, on_host
from support.drills.schedule import add_drill_key
from support.meridian import until

pytestmark = pytest.mark.root(namespaces=True)

SHORT = ["--trials", "1", *LIGHT, "--p99-limit", "5s"]
# A table that exists only in the region that is evacuated.
LEASES = "leases"
# A request can fail this long before or after the timeout of a probe that had the same cause.
STARVATION_MARGIN_S = 2
ISOLATION = """
[[step]]
fault = "isolate"
for = "15s"
[[step]]
at = "8s"
action = "fail"
"""


class Deployment(Layout):
    """A running layout with the tables `TABLE` and `LEASES`."""

    def __init__(self, program, folder, held, layout, node_settings="", nodes_max=3):
        super().__init__(program, folder, held, layout, node_settings, nodes_max)
        cluster = self.cluster
        self.key = add_drill_key(cluster)
        add_access_key(cluster)
        cluster.healthy_state()
        cluster.create_table()
        cluster.client().create_table(LEASES, [])

    @property
    def health_url(self):
        return f"{self.cluster.layout['router_admin']}/health/live"

    def chart_command(self, **drill):
        """The CronJob's arguments in the release of the second region, whose routers prefer the first."""
        home, own = self.cluster.regions[:2]
        regions = {}
        for node in self.nodes:
            name = node["region"]
            entry = {"name": name, "service": f"meridian.{name}.svc", "firstId": node["id"], "count": 0}
            regions.setdefault(name, entry | {"witness": name == "witness"})["count"] += 1
        values = {
            "region": own,
            "node": {name: regions[own][name] for name in ("firstId", "count")},
            "otherRegions": [entry for name, entry in regions.items() if name != own],
            "router": {"count": 1, "settings": {"preferred": home}},
            "drill": {"enabled": True, "keySecretName": "drill-key", **drill},
        }
        pod = self.folder / "pod"
        for name in ("drill", "state"):
            (pod / name).mkdir(parents=True, exist_ok=True)
        (pod / "values.json").write_text(json.dumps(values))
        helm = ["helm", "template", "meridian", CHART, "--values", pod / "values.json"]
        manifest = subprocess.check_output([*helm, "--show-only=templates/jobs/drill.yaml"], text=True)
        for volume, name in ("secrets", "cluster.secret"), ("tls", "ca.crt"):
            (pod / volume).mkdir(exist_ok=True)
            shutil.copy(self.rendered / "secrets" / name, pod / volume)
        addresses = {str(node["id"]): node["address"] for node in self.nodes}
        manifest = re.sub(r"//meridian-router[^:]*", "//127.2.0.10", on_host(pod, manifest))
        manifest = re.sub(r"//meridian-(\d+)\.[^:]*", lambda host: f"//{addresses[host[1]]}", manifest)
        for name, text in re.findall(r"(?m)^  ([a-z.]+): \|\n((?:    .*\n)+)", manifest):
            (pod / "drill" / name).write_text(textwrap.dedent(text))
        arguments = re.search(r"args:\n((?: +- .*\n)+)", manifest)[1]
        return [word.strip('"') for word in re.findall(r"- (.*)", arguments)]

    def probe_timeouts(self):
        """The times at which a node was too slow for a router's probe, in seconds since the Unix epoch."""
        lines = [line for log in self.folder.glob("127.*.log") for line in log.read_text().splitlines()]
        stamps = [json.loads(line)["timestamp"] for line in lines if "probe timed out" in line]
        return [datetime.datetime.fromisoformat(stamp.replace("Z", "+00:00")).timestamp() for stamp in stamps]

    def launch(self, words):
        """Starts a drill with nothing but its key in the environment, and without a shell."""
        environment = {
            "PATH": str(self.folder / "empty"),
            "AWS_ACCESS_KEY_ID": self.key["access_key_id"],
            "AWS_SECRET_ACCESS_KEY": self.key["secret_access_key"],
        }
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.Popen([self.program, *words, *SHORT], cwd="/", env=environment, text=True, **pipes)

    def expect(self, status, words):
        """Runs a drill, and returns its output as one line."""
        drill = self.launch(words)
        output = drill.communicate(timeout=900)[0]
        assert drill.returncode == status, output
        return " ".join(output.split())


def expect_harmless_evacuation(deployment, words):
    cluster = deployment.cluster
    before = cluster.healthy_state()
    with Load(cluster.client(), TABLE, 5) as orders, Load(cluster.client(), LEASES, 5) as leases:
        output = deployment.expect(0, words)
    assert f"evacuation of {cluster.regions[0]}" in output, output
    assert f"other region: {LEASES}. Those that the target lacks stay in service" in output, output
    (report,) = deployment.folder.glob("**/state/report/report.json")
    outcomes = {table["table"]: table["outcome"] for table in json.loads(report.read_text())["tables"]}
    assert {outcomes[TABLE], outcomes[LEASES]} <= {"unaffected", "recovered"}, outcomes
    # An evacuation only delays requests. If a busy machine makes them time out, probes time out too.
    starved = deployment.probe_timeouts()
    for sent, failed, error in orders.timed_errors + leases.timed_errors:
        is_explained = any(sent - STARVATION_MARGIN_S < at < failed + STARVATION_MARGIN_S for at in starved)
        assert is_explained, f"a write failed after {failed - sent:.1f} s while every node responded: {error}"
    cluster.expect_state(before)


@pytest.mark.soak(minutes=2)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_unit_evacuates_a_region_beside_a_regional_table(program, folder, held, layout):
    deployment = Deployment(program, folder, held, layout)
    expect_harmless_evacuation(deployment, deployment.unit_command())


@pytest.mark.soak(minutes=2)
@pytest.mark.requires("helm")
@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_cron_job_evacuates_the_preferred_region(program, folder, held, layout):
    deployment = Deployment(program, folder, held, layout)
    expect_harmless_evacuation(deployment, deployment.chart_command(abortUnless=deployment.health_url))


@pytest.mark.soak(minutes=2)
def test_a_drill_that_could_do_harm_does_not_begin(program, folder, held):
    deployment = Deployment(program, folder, held, "standby", nodes_max=1)
    cluster, unit = deployment.cluster, deployment.unit_command
    epochs = lambda: [region["epoch"] for region in cluster.admin("regions")["regions"]]
    before = epochs()
    missing = f"{cluster.layout['router_admin']}/health/none"
    assert "/health/none returned 40" in deployment.expect(4, unit(f"evacuate --abort-unless {missing}"))
    assert "give a URL instead" in deployment.expect(1, unit("evacuate --abort-unless true"))
    assert "--workload needs a shell" in deployment.expect(1, unit("evacuate --workload true"))

    standby = cluster.regions[1]
    cluster.client(cluster.nodes(standby)[0]["endpoint"]).create_table(LEASES, [])
    assert f"an unrelated table of its name in {standby}" in deployment.expect(4, unit())
    deployment.expect(0, unit(f"evacuate --allow-unavailable {LEASES} --dry-run"))
    assert epochs() == before


@pytest.mark.soak(minutes=2)
@pytest.mark.requires("helm")
def test_the_log_of_the_cron_job_lists_stranded_writes(program, folder, held):
    deployment = Deployment(program, folder, held, "witness", "allow_faults = true", nodes_max=1)
    cluster, home = deployment.cluster, deployment.cluster.regions[0]
    cluster.healthy_state()
    options = [f"--allow-unavailable={LEASES}", f"--allow-lost-updates={TABLE}"]
    drill = deployment.launch(deployment.chart_command(scenario=ISOLATION, options=options))
    until("the region is isolated", lambda: drill.poll() is not None or cluster.faults(home), 300)
    assert drill.poll() is None, drill.stdout.read()
    # A write is stranded only if the other regions have heard nothing for a while when it arrives.
    time.sleep(1)
    item = {"TableName": TABLE, "Item": {"id": {"S": "order-4711"}}}
    cluster.client(cluster.nodes(home)[0]["endpoint"]).call("PutItem", item)
    output = drill.communicate(timeout=900)[0]
    listed = [json.loads(line) for line in re.findall(rf"(?m)^stranded write of {home}: (.*)", output)]
    assert [(write["table"], write["key"]) for write in listed] == [(TABLE, item["Item"])], output
