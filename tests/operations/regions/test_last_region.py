"""The last serving region fails while the other is Evacuated, and the routers follow its reactivation."""

import json

import pytest

from support.generated_clusters import Cluster, Router, Shape, Table
from support.meridian import put, until


def start(program, folder, held, regions, policy, evacuated):
    shape = Shape(regions, policy, [Table("orders", ["a", "b"])], [Router(["a", "b"])])
    cluster = Cluster(program, folder / "cluster", held, shape)
    if "w" in regions:
        assert "it has tables: orders" in cluster.run("region", "set-role", "a", "witness").stderr
        cluster.admin("cluster", "init", "--if-needed", "--witness", "w")
        assert not cluster.admin("region", "set-role", "w", "witness")["changed"]
    cluster.admin("region", "evacuate", evacuated)
    await_service(cluster)
    return cluster


def await_service(cluster):
    router = f"http://{cluster.routers[0]['client']}"
    until("the router serves the table", lambda: not put(router, "orders", "item"), 90)


def kill(cluster, region):
    for node in cluster.nodes_of(region):
        node["server"].process.kill()


def prediction(cluster, region):
    [row] = cluster.admin("readiness", region)["regions"][0]["tables"]
    return row["outlook"], row["command"]


@pytest.mark.soak(minutes=1)
@pytest.mark.parametrize(("evacuated", "serving"), [("a", "b"), ("b", "a")])
def test_a_witness_lets_the_cluster_reactivate_the_standby(program, folder, held, evacuated, serving):
    cluster = start(program, folder, held, dict.fromkeys("wab", 1), "auto", evacuated)
    until("the failover is predicted", lambda: prediction(cluster, serving) == ("fails_over", None))
    kill(cluster, serving)
    await_service(cluster)
    states = {region["name"]: region["state"] for region in cluster.admin("regions")["regions"]}
    assert states == {evacuated: "Active", serving: "Lost", "w": "Active"}


@pytest.mark.soak(minutes=1)
def test_one_command_reactivates_the_standby_without_a_majority(program, folder, held):
    cluster = start(program, folder, held, {"a": 1, "b": 3}, "auto", "a")
    command = "meridian admin region fail b --without-majority"
    until("the command is predicted", lambda: prediction(cluster, "b") == ("needs_operator", command))
    kill(cluster, "b")
    until("the status advises it", lambda: cluster.admin("status")["problems"][0].endswith(command))
    done = cluster.run(*command.split()[2:])
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["reactivated"] == "a"
    await_service(cluster)


@pytest.mark.soak(minutes=1)
def test_a_standby_that_was_shut_down_needs_force(program, folder, held):
    cluster = start(program, folder, held, dict.fromkeys("wab", 1), "auto", "a")
    standby = cluster.nodes_of("a")[0]["server"]
    kill(cluster, "a")
    standby.process.wait()
    await_service(cluster)
    kill(cluster, "b")
    standby.start(program)
    held.callback(standby.process.wait)
    held.callback(standby.process.kill)

    def is_reported_by_both():
        regions = cluster.admin("regions")["regions"]
        return any(region["name"] == "b" and len(region["silent_to"]) == 2 for region in regions)

    until("both regions report the silence", is_reported_by_both)
    refusal = "a may lack every write that b accepted"
    until("the command refuses", lambda: refusal in cluster.run("region", "fail", "b").stderr)
    assert cluster.admin("region", "fail", "b", "--force")["reactivated"] == "a"
    await_service(cluster)
