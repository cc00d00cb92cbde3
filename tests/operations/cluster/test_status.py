"""`admin status`, `verify` and the logs report what is wrong, through a cluster file that is out of date.

Region `eu` has three nodes, two of them in one zone; region `us` has one. A node is added and killed,
and then the region loses its majority.
"""

import contextlib
import json
import shlex
import subprocess
from pathlib import Path

import pytest

from support.meridian import create_table, free_ports, insist, put, until

SECONDS = 120
NODES = {1: ("eu", "a"), 2: ("eu", "a"), 3: ("eu", "b"), 4: ("us", "a"), 5: ("eu", "c")}
FOUNDERS = (1, 2, 3, 4)


class Cluster:
    """Nodes and a router. The cluster file lists only the founders."""

    def __init__(self, program, folder, cleanup):
        self.program, self.folder, self.cleanup, self.processes = program, Path(folder), cleanup, {}
        ports = iter(free_ports(3 * len(NODES) + 3))
        self.at = {
            name: {kind: f"127.0.0.1:{next(ports)}" for kind in ("client", "admin", "peer")}
            for name in [*NODES, "router"]
        }
        regions = [
            {
                "name": region,
                "endpoints": [self.url(node) for node in founders(region)],
                "nodes": [
                    {"id": node, "endpoint": self.url(node), "admin": self.url(node, "admin")}
                    for node in founders(region)
                ],
            }
            for region in ("eu", "us")
        ]
        file = {"router": self.url("router"), "router_admin": self.url("router", "admin"), "regions": regions}
        (self.folder / "cluster.json").write_text(json.dumps(file))

    def url(self, name, kind="client"):
        return f"http://{self.at[name][kind]}"

    def spawn(self, name, command, config):
        file = self.folder / f"{name}.toml"
        file.write_text(config)
        with open(self.folder / f"{name}.log", "a") as log:
            process = subprocess.Popen([self.program, command, "--config", file], stderr=log)
        self.processes[name] = process
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)

    def start_node(self, node):
        region, zone = NODES[node]
        settings = {f"listen_{kind}": address for kind, address in self.at[node].items()}
        settings |= {"node_id": node, "region": region, "zone": zone, "partitions": 2}
        settings |= {"seeds": [self.at[1]["peer"]], "data_dir": f"{self.folder}/{node}"}
        self.spawn(node, "serve", toml(settings))

    def start_router(self):
        at = self.at["router"]
        # So long that a busy machine causes no failover; refused connections cause one sooner.
        waits = {"leave_after_ms": 20_000, "leave_refused_after_ms": 100}
        config = toml({"listen": at["client"], "listen_admin": at["admin"], **waits})
        for region in ("eu", "us"):
            clients, admins = ([self.at[n][kind] for n in founders(region)] for kind in ("client", "admin"))
            config += "[[regions]]\n"
            config += toml({"name": region, "endpoints": clients, "admin_endpoints": admins})
        self.spawn("router", "router", config)

    def run(self, *words):
        command = [self.program, *words, "--cluster", self.folder / "cluster.json"]
        return subprocess.run(command, capture_output=True, text=True, timeout=300)

    def succeeds(self, *words):
        until(" ".join(words), lambda: self.run(*words).returncode == 0, SECONDS)

    def problem(self, words, kind="problems"):
        """Waits for a problem or a concern with these words; returns it and the whole status."""
        found, strict = [], ["--strict"] if kind == "concerns" else []

        def is_reported():
            done = self.run("admin", "status", "--check", *strict, "--output", "json")
            status = json.loads(done.stdout)
            found[:] = [(line, status) for line in status.get(kind, []) if words in line]
            assert not found or done.returncode == 1, done
            return found

        until(f"the status reports: {words}", is_reported, SECONDS)
        return found[0]

    def warned(self, name, words):
        lines = (self.folder / f"{name}.log").read_text().splitlines()
        return any("WARN" in line and words in line for line in lines)


def founders(region):
    return [node for node in FOUNDERS if NODES[node][0] == region]


def toml(settings):
    return "".join(f"{name} = {json.dumps(value)}\n" for name, value in settings.items())


def zones_and_new_members(cluster):
    line, _ = cluster.problem("(table orders) have two or more replicas in one zone", "concerns")
    assert "meridian admin node add" in line, line
    cluster.succeeds("admin", "status", "--check")
    cluster.start_node(5)
    nodes = [word for node in (1, 5) for word in ("--endpoint", f"http://{cluster.at[node]['admin']}")]
    status = [cluster.program, "admin", "status", *nodes]
    until(
        "a node other than the first is reported as not ready",
        lambda: "is not ready: the node belongs to no" in subprocess.getoutput(shlex.join(status)),
        SECONDS,
    )
    cluster.succeeds("admin", "node", "add", "5")
    # Now node 5, which the cluster file lacks, has a replica of every partition.
    cluster.succeeds("admin", "status", "--check")
    cluster.succeeds("verify", "orders")


def split_routers(cluster):
    """A second router with the same region order cannot reach `eu`, so it uses `us`."""
    listen, admin, nowhere = (f"127.0.0.1:{port}" for port in free_ports(3))
    config = toml({"listen": listen, "listen_admin": admin})
    # It reaches no admin listener either, because it would discover the nodes of `eu` there.
    for region, endpoint in (("eu", nowhere), ("us", cluster.at[4]["client"])):
        config += "[[regions]]\n"
        config += toml({"name": region, "endpoints": [endpoint], "admin_endpoints": [nowhere]})
    cluster.spawn("second-router", "router", config)
    routers = ["--router", cluster.url("router", "admin"), "--router", f"http://{admin}"]

    def is_reported():
        done = cluster.run("admin", "status", "--check", "--strict", *routers, "--output", "json")
        concerns = json.loads(done.stdout)["concerns"]
        return done.returncode == 1 and any("the routers are split" in line for line in concerns)

    until("the split is reported", is_reported, SECONDS)
    cluster.processes["second-router"].kill()
    assert "--check" in cluster.run("admin", "status", "--strict").stderr


def dead_replica(cluster):
    cluster.processes[5].kill()
    line, status = cluster.problem("2 partitions in eu (table orders) have fewer than 3 live replicas")
    assert line.endswith("meridian admin node remove 5"), line
    assert [router["traffic_to"] for router in status["routers"]] == ["eu"], status
    assert cluster.run("admin", "status").returncode == 0


def failed_hand_over_and_failover(cluster):
    def leaders():
        status = json.loads(cluster.run("admin", "status", "--output", "json").stdout)
        return [one["leader"] for one in status["partitions"] if one["leader"] in founders("eu")]

    found = []
    until("a partition has a leader", lambda: found.extend(leaders()) or found, SECONDS)
    last = found[0]
    for node in founders("eu"):
        if node != last:
            cluster.processes[node].kill()
    cluster.processes[last].terminate()
    cluster.processes[last].wait(SECONDS)
    assert cluster.warned(last, "leadership transfer timed out")
    until("the failover is a warning", lambda: cluster.warned("router", "moving traffic"), SECONDS)
    _, status = cluster.problem("no node of region eu responds")
    assert status["routers"][0]["traffic_to"] == "us", status


@pytest.mark.ci
def test_status_reports_problems(program, folder):
    with contextlib.ExitStack() as cleanup:
        cluster = Cluster(program, folder, cleanup)
        for node in FOUNDERS:
            cluster.start_node(node)
        cluster.succeeds("admin", "cluster", "init", "--nodes", str(len(FOUNDERS)))
        cluster.problem("systemctl start meridian-router")
        cluster.start_router()
        cluster.succeeds("admin", "status", "--check")
        create_table(cluster.url(1), "orders")
        put(cluster.url(1), "orders", "first", ask=insist)
        zones_and_new_members(cluster)
        split_routers(cluster)
        dead_replica(cluster)
        failed_hand_over_and_failover(cluster)
