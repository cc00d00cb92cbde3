"""The pods that the real controllers create from the chart, run as processes."""

import contextlib
import socket
import ssl
import time

import pytest

from deploy.helm.support.cluster import Client, Cluster
from deploy.helm.support.control_plane import PROGRAMS, ControlPlane, wait_until
from deploy.helm.support.machines import ZONE, ZONES, Machines
from deploy.helm.support.release import WAIT, Release, install_crds, random_secret
from support.meridian import Failed
from support.servers import TABLE, Load

pytestmark = [pytest.mark.root(namespaces=True), pytest.mark.requires(*PROGRAMS, "pgrep")]

# The busy test machine must not look like a lost region.
VALUES = {"node.minReadySeconds": 2, "router.settings.leave_after_ms": 10_000}


def installed(folder, program, held, has_zones=True):
    """A cluster of three nodes with a table, and a client of its routers."""
    plane = ControlPlane(folder, held)
    release = Release(plane, program, "us", VALUES | ({} if has_zones else {"node.spread": "preferred"}))
    cluster = Cluster(Machines(plane, program, held, has_zones), release)
    release.put_certificates(range(1, 4))
    release.helm("install", *WAIT)
    cluster.wait_until_healthy(range(1, 4))
    client = Client(release, cluster.create_key())
    client.create_table()
    return release, cluster, client


@contextlib.contextmanager
def under_load(client, name):
    """No request fails, and every acknowledged write is there afterwards."""
    # Ten writes per second, because the SDK shares this process with the kubelets.
    load = Load(None, name, lambda *request: time.sleep(0.5) or client.ask(*request))
    try:
        wait_until("the load runs", lambda: load.check() or len(load.acknowledged) >= 30)
        yield
    finally:
        load.over.set()
    load.end()
    assert set(load.acknowledged) <= client.items()


def zones(cluster):
    nodes = cluster.execute("admin", "status")["nodes"]
    return {node["id"]: node["zone"] for node in nodes if node["state"] == "Active"}


def wait_for_replicas(cluster, node):
    partitions = lambda: cluster.execute("admin", "status")["partitions"]
    wait_until(f"node {node} has replicas", lambda: any(node in one["replicas"] for one in partitions()))


def wipe_and_heal(cluster, node, nodes):
    count = len(cluster.pods(node))
    cluster.release.wipe(node)
    wait_until("the pod has been replaced", lambda: len(cluster.pods(node)) > count)
    status = cluster.wait_until_healthy(nodes)
    assert [one["incarnation"] for one in status["nodes"] if one["id"] == node] == [1]
    wait_for_replicas(cluster, node)


@pytest.mark.soak(minutes=5)
def test_a_region_scales_and_heals(folder, program):
    with contextlib.ExitStack() as held:
        release, cluster, client = installed(folder, program, held)
        first = zones(cluster)
        assert sorted(first.values()) == sorted(ZONES)
        with pytest.raises(Failed, match="UnrecognizedClientException"):
            Client(release, {"access_key_id": "unknown", "secret_access_key": "unknown"}).describe()

        with under_load(client, "up"):
            # The new nodes avoid the zone of node 1, so that scaling down will leave that zone empty.
            release.kubectl("cordon", f"--selector={ZONE}={first[1]}")
            release.put_certificates(range(1, 6))
            release.upgrade({"node.count": 5})
            wait_until("the new pods are placed", lambda: cluster.pods(4) and cluster.pods(5))
            release.kubectl("uncordon", f"--selector={ZONE}={first[1]}")
            release.wait_for_rollout("meridian-router")
            cluster.wait_until_healthy(range(1, 6))
            wait_for_replicas(cluster, 4)
            wait_for_replicas(cluster, 5)
        assert [len(cluster.pods(node)) for node in range(1, 6)] == [1] * 5, "scaling restarted a node"
        assert not release.jobs()

        with under_load(client, "wipe"):
            wipe_and_heal(cluster, 2, range(1, 6))
        written = client.items()

        assert "would stop node 4, which is in service" in release.refusal("upgrade", {"node.count": 3})
        smaller = {"node.firstId": 3, "node.count": 3}
        assert "would stop node 1, which is in service" in release.refusal("upgrade", smaller)
        with pytest.raises(Failed, match="its pod would never become ready again"):
            cluster.execute("admin", "node", "remove", 4)
        with under_load(client, "down"):
            for node in (1, 2):
                cluster.execute("admin", "node", "remove", node)
            wait_until("the removed nodes are not ready", lambda: release.ready_nodes() == {3, 4, 5})
            release.upgrade(smaller, *WAIT)
            release.kubectl("delete", "pvc", "data-meridian-1", "data-meridian-2")
            assert len(set(zones(cluster).values())) == 2
            wipe_and_heal(cluster, 3, range(3, 6))
            assert sorted(zones(cluster).values()) == sorted(ZONES)

        release.put_certificates(range(3, 7))
        release.upgrade({"node.count": 4}, *WAIT)
        cluster.wait_until_healthy(range(3, 7))
        wait_for_replicas(cluster, 6)
        assert written <= client.items()
        cluster.execute("verify", **client.variables)


@pytest.mark.soak(minutes=4)
def test_a_region_survives_upgrades_and_reinstallation(folder, program):
    with contextlib.ExitStack() as held:
        release, cluster, client = installed(folder, program, held)
        nodes = range(1, 4)
        identity = cluster.execute("admin", "status")["cluster_id"]
        release.helm("test")

        changes = {"node.settings.partitions": 2, "router.settings.log_level": "warn"}
        with under_load(client, "rolling"):
            release.upgrade(changes | {"node.minReadySeconds": 10}, *WAIT)
        for node in (3, 2):
            assert cluster.pods(node)[1].ready_at + 10 <= cluster.pods(node - 1)[0].deleted_at
        for name in (*nodes, "router-0", "router-1"):
            old, new = cluster.pods(name)
            assert old.container.process.returncode == 0 and old.sandbox.address != new.sandbox.address
        cluster.wait_until_healthy(nodes)
        written = client.items()

        # While a node is down, neither an upgrade nor a drained machine stops another.
        in_zone = f"--selector={ZONE}={zones(cluster)[1]}"
        release.kubectl("cordon", in_zone)
        release.kubectl("delete", "pod", "meridian-1")
        assert "meridian-health-check" in release.refusal("upgrade", {"node.settings.partitions": 3})
        assert "node 1 of us does not answer" in cluster.pods("health-check")[-1].log.read_text()
        with pytest.raises(Failed, match="disruption budget"):
            eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "meridian-2"}}
            release.plane.request("POST", f"{release.api}/pods/meridian-2/eviction", eviction)
        release.kubectl("uncordon", in_zone)
        cluster.wait_until_healthy(nodes)

        # If the chart cannot see a different master key, the first node refuses it, which stops the update.
        release.put_secrets({"data.key": random_secret()})
        release.kubectl("rollout", "restart", "statefulset/meridian")
        wait_until("node 3 has failed twice", lambda: len(cluster.pods(3)[-1].exits) >= 2)
        assert "master key" in cluster.pods(3)[-1].log.read_text().splitlines()[-1]
        assert release.ready_nodes() == {1, 2} and len(cluster.pods(2)) == 2
        release.put_secrets()
        release.wait_for_rollout("meridian")

        # All addresses change at once, and the Job finds the cluster.
        uninstall(release)
        release.helm("install", *WAIT)
        assert cluster.wait_until_healthy(nodes)["cluster_id"] == identity
        assert client.items() == written


@pytest.mark.soak(minutes=2)
def test_a_majority_of_empty_volumes_is_no_new_cluster(folder, program):
    with contextlib.ExitStack() as held:
        release, cluster, _ = installed(folder, program, held, has_zones=False)
        assert set(zones(cluster).values()) == {"a"}
        uninstall(release)
        release.kubectl("delete", "pvc", "data-meridian-1", "data-meridian-2")
        release.helm("install", values={"bootstrap.timeout": "20s"})

        def was_refused():
            pods = [cluster.machines.history("us", name) for name in release.pods("bootstrap")]
            logs = [pod.log.read_text() for history in pods for pod in history if pod.exits]
            return any("data directory is empty" in log or "belongs to cluster" in log for log in logs)

        wait_until("the Job has been refused until its timeout", was_refused)
        assert not release.jobs()[0]["status"].get("succeeded")
        assert not release.ready_nodes()


@pytest.mark.soak(minutes=3)
def test_two_releases_form_one_cluster_with_issued_certificates(folder, program):
    with contextlib.ExitStack() as held:
        plane = ControlPlane(folder, held)
        machines = Machines(plane, program, held)
        install_crds()
        shared = VALUES | {"tls.certManager.issuerRef.name": "ca", "monitoring.serviceMonitor": True}
        entry = lambda name, first: {
            "name": name,
            "service": f"meridian.{name}.svc.cluster.local",
            "firstId": first,
            "count": 3,
        }
        us = Release(plane, program, "us", shared | {"otherRegions": [entry("eu", 1001)]})
        second = {"otherRegions": [entry("us", 1)], "node.firstId": 1001, "bootstrap.enabled": False}
        eu = Release(plane, program, "eu", shared | second | {"router.count": 0})
        for release in (us, eu):
            release.helm("install")
            release.issue_certificates()
        status = Cluster(machines, eu).wait_until_healthy(range(1001, 1004))
        assert Cluster(machines, us).wait_until_healthy(range(1, 4))["cluster_id"] == status["cluster_id"]

        key = Cluster(machines, us).create_key()
        client = Client(us, key)
        client.create_table()
        client.add_replica("eu")
        client.sdk.put_item(TableName=TABLE, Item={"id": {"S": "from us"}})
        for reader in (Client(eu, key, "client"), Client(us, key, port=8001, region="eu")):
            wait_until("the item is in eu", lambda: reader.items() == {"from us"})  # noqa: B023
            assert ":eu:" in reader.describe()["TableArn"]
        assert [scrape(us, name) for name in ("node", "router")] == [3, 2]


def uninstall(release):
    release.helm("uninstall")
    wait_until("the pods are gone", lambda: not any(map(release.pods, ("node", "router", "bootstrap"))))
    wait_until("the routers' claims are gone", lambda: "state-" not in release.kubectl("get", "pvc").stdout)


def scrape(release, component):
    """Reads the metrics as the ServiceMonitor tells Prometheus to, and returns the number of targets."""
    path = f"/apis/monitoring.coreos.com/v1/namespaces/{release.region}/servicemonitors/meridian-{component}"
    monitor = release.plane.get(path)["spec"]
    (endpoint,) = monitor["endpoints"]
    ca = endpoint["tlsConfig"]["ca"]["secret"]
    template = f'--template={{{{index .data "{ca["key"]}" | base64decode}}}}'
    tls = ssl.create_default_context(cadata=release.kubectl("get", "secret", ca["name"], template).stdout)
    selector = ",".join(f"{name}={value}" for name, value in monitor["selector"]["matchLabels"].items())
    slices = f"/apis/discovery.k8s.io/v1/namespaces/{release.region}/endpointslices?labelSelector={selector}"
    targets = [
        (pod["addresses"][0], port["port"])
        for group in release.plane.items(slices)
        for port in group["ports"]
        if port["name"] == endpoint["port"]
        for pod in group["endpoints"]
    ]
    for target in targets:
        plain = socket.create_connection(target, timeout=30)
        with tls.wrap_socket(plain, server_hostname=endpoint["tlsConfig"]["serverName"]) as connection:
            connection.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
            assert b"meridian_tls_certificate_days_left" in connection.makefile("rb").read()
    return len(targets)
