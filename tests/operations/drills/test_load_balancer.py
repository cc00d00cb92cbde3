"""Drills through HAProxy and through DNS, in front of routers or directly in front of the nodes."""

import json
import pathlib
import re
import socket
import subprocess

import pytest

from support import servers
from support.drills import handle
from support.drills.drill import SHORT_TIMES, Drill
from support.haproxy import Backend, HAProxy
from support.meridian import Failed, free_ports, get, playground, until

FIRST, SECOND, _ = servers.REGIONS
LATENCY = "latency_ms = 60"
LOAD = ["--trials", 1, "--rate", 10, "--clients", 4, "--p99-limit", "900ms", *SHORT_TIMES]


def start(program, folder, held):
    """Three regions of one node each. Returns the cluster, and its router."""
    node_settings = f"allow_faults = true\n{LATENCY}"
    started = servers.Cluster.start(
        program, folder, held, regions=servers.REGIONS, node_settings=node_settings, size=1
    )
    return handle.Cluster(program, folder, folder / "cluster.json", "", "", ""), started.servers[-1]


def edit_cluster_file(cluster, **fields):
    cluster.file.write_text(json.dumps(cluster.layout | fields))


def node_backends(cluster):
    """The first region is the primary."""
    return [
        Backend(f"node-{node['id']}", node["endpoint"], is_backup=region != cluster.regions[0])
        for region in cluster.regions
        for node in cluster.nodes(region)
    ]


def region_health(node):
    """The body of `/health/region`, or `None` if the node does not respond."""
    try:
        return get(f"{node['endpoint']}/health/region")
    except Failed as refused:
        return refused.body
    except OSError:
        return None


def finish(drill, verdict):
    try:
        return drill.finish(verdict)
    finally:
        print((drill.folder / "output.log").read_text())


def run(cluster, verdict, *words):
    with Drill(cluster, *words, *LOAD) as drill:
        return finish(drill, verdict), (drill.folder / "report.html").read_text()


@pytest.mark.soak(minutes=3)
@pytest.mark.requires("haproxy")
def test_drills_without_a_router(program, folder, held):
    cluster, router = start(program, folder, held)
    router.stop()
    balancer = held.enter_context(HAProxy(folder, node_backends(cluster), aborts_requests=False))
    edit_cluster_file(cluster, router=balancer.url)

    report, page = run(cluster, "passed", "evacuate")
    trial = report["trials"][0]
    assert (trial["failed"], trial["unknown"], trial["rpo_writes"]) == (0, 0, 0), trial
    assert trial["measures"]["clients_left_ms"] >= 500, "HAProxy needs two failed checks"
    assert trial["measures"]["lost_updates_evacuation"] == 0
    assert f"clients moved to {SECOND}" in page and f"clients returned to {FIRST}" in page
    assert "only routers count requests" in str(report["unmeasured"]), report

    for words in (["region-loss"], ["region-loss", "--fault", "blackhole"]):
        report, _ = run(cluster, "passed", *words)
        trial = report["trials"][0]
        assert trial["rto_ms"] >= 500 and trial["lost"] == 0, trial
        assert report["tables"][0]["outcome"] == "recovered", report["tables"]


@pytest.mark.soak(minutes=2)
@pytest.mark.requires("haproxy")
def test_an_unattended_evacuation_needs_permission_only_without_a_router(program, folder, held):
    cluster, router = start(program, folder, held)
    edit_cluster_file(cluster, router_admin=router.admin)
    with HAProxy(folder, [Backend("router", cluster.layout["router"])], path="/health/ready") as balancer:
        report, page = run(cluster, "passed", "evacuate", "--unattended", "--via", balancer.url)
    assert report["effect"]["region"] == FIRST and "in front of routers" in page, report

    balancer = held.enter_context(HAProxy(folder, node_backends(cluster), aborts_requests=False))
    words = ["evacuate", "--unattended", "--via", balancer.url]
    report, _ = run(cluster, "skipped", *words)
    assert "--allow-lost-updates" in json.dumps(report), report
    report, _ = run(cluster, "passed", *words, "--allow-lost-updates", "*")
    assert "cannot stop this drill" in str(report["warnings"]), report


@pytest.mark.soak(minutes=1)
def test_a_url_that_serves_no_clients_changes_nothing(program, folder, held):
    cluster, router = start(program, folder, held)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        for url, reason in (
            (f"http://127.0.0.1:{closed.getsockname()[1]}", "leads to no ready router or node"),
            (cluster.layout["router"].replace("http:", "https:"), "leads to no ready router or node"),
            (router.admin, "admin port"),
        ):
            report, _ = run(cluster, "failed", "evacuate", "--via", url)
            assert reason in report["error"] and report["effect"]["changed_nothing"], report


@pytest.mark.soak(minutes=2)
@pytest.mark.requires("haproxy")
def test_a_load_balancer_that_does_not_move_fails_the_drill(program, folder, held):
    cluster, router = start(program, folder, held)
    router.stop()
    backends = node_backends(cluster)
    # An evacuated region passes this check, and forwards every request.
    with HAProxy(folder, backends, path="/health/ready") as balancer:
        report, page = run(cluster, "failed", "evacuate", "--via", balancer.url, "--recovery-timeout", "8s")
    assert report["trials"][0]["failed"] == 0, report
    assert f"did not move all clients away from {FIRST}" in page

    with HAProxy(folder, [backend._replace(is_backup=False) for backend in backends]) as balancer:
        report, _ = run(cluster, "failed", "evacuate", "--via", balancer.url)
    assert "spreads its connections" in report["error"] and report["effect"]["changed_nothing"], report


@pytest.mark.soak(minutes=2)
@pytest.mark.requires("haproxy")
def test_a_router_fails_with_its_region(program, folder, held):
    cluster, first = start(program, folder, held)
    listen, listen_admin = (f"127.0.0.1:{port}" for port in free_ports(2))
    settings = pathlib.Path(f"{first.path}.toml").read_text()
    settings = re.sub('(?m)^listen = ".*"', f'listen = "{listen}"', settings)
    settings = re.sub('(?m)^listen_admin = ".*"', f'listen_admin = "{listen_admin}"', settings)
    second = servers.Server("router", f"{folder}/second-router", settings, f"http://{listen_admin}")
    held.callback(second.stop)
    second.replace(program)
    edit_cluster_file(cluster, router_admin=first.admin, router_admins=[first.admin, second.admin])
    backends = [
        Backend("first", cluster.layout["router"]),
        Backend("second", f"http://{listen}", is_backup=True),
    ]
    balancer = held.enter_context(HAProxy(folder, backends, path="/health/ready", aborts_requests=False))

    report, _ = run(cluster, "passed", "evacuate", "--via", balancer.url)
    measures = report["trials"][0]["measures"]
    assert measures["lost_updates_failback"] == 0 and not report["unmeasured"], report

    with Drill(cluster, "region-loss", "--via", balancer.url, *LOAD) as drill:
        node = cluster.nodes(FIRST)[0]
        until("the region is down", lambda: drill.check_running() or region_health(node) is None, 120)
        # The router stays down, so the drill must fail the region back without it.
        first.process.kill()
        report = finish(drill, "passed")
    trial = report["trials"][0]
    assert trial["lost"] == 0 and trial["measures"]["lost_updates_failback"] == 0, trial
    assert first.admin in str(report["unmeasured"]), report
    assert report["tables"][0]["outcome"] == "recovered", report["tables"]
    assert json.loads(get(f"{second.admin}/admin/router/status"))["region"] == FIRST


@pytest.mark.soak(minutes=1)
@pytest.mark.requires("haproxy")
def test_tls_passes_through_to_the_nodes(program, folder, held):
    size = ["--nodes-per-region", 1, "--partitions", 2]
    held.enter_context(playground(program, folder / "data", "--tls", *size))
    file = folder / "data/cluster.json"
    authority = folder / "data/tls/ca.crt"
    cluster = handle.Cluster(program, folder, file, "", "", "", authority=authority)
    balancer = held.enter_context(HAProxy(folder, node_backends(cluster), ca_file=authority))
    report, page = run(cluster, "passed", "run", "region-crash", "--via", balancer.url, "--rto-max", "10s")
    assert "in front of the nodes" in page and report["trials"][0]["measures"]["clients_left_ms"] > 0


@pytest.mark.soak(minutes=1)
@pytest.mark.root(namespaces=True)
@pytest.mark.requires("haproxy")
def test_clients_follow_a_dns_name_while_the_old_region_responds(program, folder, held):
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    cluster, router = start(program, folder, held)
    router.stop()
    port = free_ports(1)[0]
    addresses = {FIRST: "127.0.0.2", SECOND: "127.0.0.3"}
    for region, address in addresses.items():
        backends = [Backend(region, cluster.nodes(region)[0]["endpoint"])]
        held.enter_context(HAProxy(folder, backends, path="/health/live", port=port, address=address))
    hosts = folder / "hosts"

    def point_to(region):
        # Overwritten in place, so that a lookup never finds the file empty.
        with open(hosts, "r+") as file:
            file.write(f"{addresses[region]} db.test\n")

    hosts.touch()
    point_to(FIRST)
    # The mount is visible only in this test's own namespace.
    subprocess.run(["mount", "--bind", hosts, "/etc/hosts"], check=True)

    with Drill(cluster, "evacuate", "--via", f"http://db.test:{port}", *LOAD) as drill:
        node = cluster.nodes(FIRST)[0]
        for health, region in (("the region is Evacuated", SECOND), ("ready", FIRST)):
            until(health, lambda want=health: drill.check_running() or region_health(node) == want, 120)
            point_to(region)
        report = finish(drill, "passed")
    trial = report["trials"][0]
    assert (trial["failed"], trial["unknown"], trial["rpo_writes"]) == (0, 0, 0), trial
    assert trial["measures"]["clients_left_ms"] > 0, trial


@pytest.mark.soak(minutes=1)
def test_a_region_passes_its_health_check_only_while_it_should_get_traffic(program, folder, held):
    settings = 'stale_region_policy = "wait"'
    cluster = servers.Cluster.start(
        program, folder, held, regions=servers.REGIONS, node_settings=settings, size=1
    )
    node = json.loads((folder / "cluster.json").read_text())["regions"][0]["nodes"][0]
    first, *others, router = cluster.servers
    router.stop()

    def expect(text):
        until(f"/health/region says {text}", lambda: text in (region_health(node) or ""))

    expect("ready")
    for words, state in ((["evacuate", FIRST], "Evacuated"), (["fail", FIRST, "--force"], "Lost")):
        cluster.admin(program, "region", *words)
        expect(f"the region is {state}")
        assert first.is_ready(), "/health/ready does not tell a load balancer to leave"
        cluster.admin(program, "region", "failback", FIRST)
        expect("ready")

    # While the other regions are down, the region cannot learn what it has missed.
    for server in (first, *others):
        server.stop()
    first.start(program)
    expect("catching up")
    for server in others:
        server.start(program)
    expect("ready")
