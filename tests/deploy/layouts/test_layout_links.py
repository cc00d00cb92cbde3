"""What docs/operations/layouts.md says about a broken link between the first two regions."""

import json
import time

import pytest

from support.drills.deployment import add_access_key
from support.drills.handle import TABLE
from support.drills.layout import LAYOUTS, Layout
from support.meridian import until

US, EU, AP = "us-east-1", "eu-west-1", "ap-northeast-1"
# Where each router can send its traffic while the link is broken.
ROUTES = {"three-regions": [[AP, EU, EU], [AP, AP, AP]], "witness": [[US, EU]], "standby": [[US, EU]]}
# Longer than the 3 s after which a silent region can be marked Lost.
SETTLE_S = 8

pytestmark = [pytest.mark.soak(minutes=1), pytest.mark.root(namespaces=True)]


def routed(cluster):
    statuses = (cluster.get(f"{admin}/admin/router/status") for admin in cluster.layout["router_admins"])
    return [json.loads(status)["region"] for status in statuses]


def states(cluster):
    """The states of the regions, as any node knows them."""
    pages = (json.loads(cluster.get(f"{node['admin']}/admin/regions")) for node in cluster.nodes())
    return {region["state"] for page in pages for region in page["regions"]}


def protect_table(layout):
    """Creates the table in every data region, and returns a client of each router."""
    cluster = layout.cluster
    add_access_key(cluster)
    cluster.client().create_table(TABLE, [])
    cluster.run("protect", TABLE, "--regions", "all")
    until("all routers use the first region", lambda: set(routed(cluster)) == {US})
    return [cluster.client(f"https://{host.address}:8000") for host in layout.hosts if host.is_router]


def put(client, key):
    client.call("PutItem", {"TableName": TABLE, "Item": {"id": {"S": str(key)}}})


@pytest.mark.parametrize("name", LAYOUTS)
def test_a_router_without_writes_moves_no_traffic(program, folder, held, name, nodes=1):
    layout = Layout(program, folder, held, name, nodes_max=nodes)
    cluster, first = layout.cluster, protect_table(layout)[0]
    put(first, "before")

    with layout.broken_link(US, EU):
        until("the second router has left the first region", lambda: routed(cluster)[1] == EU)
        time.sleep(SETTLE_S)
        put(first, "during")

    until("the second router has returned", lambda: set(routed(cluster)) == {US})
    assert cluster.router()["moves"] == []
    until("the cluster is healthy", lambda: cluster.admin("status", "--check"))


@pytest.mark.parametrize("name", LAYOUTS)
def test_both_sides_serve_and_meet_again(program, folder, held, name, nodes=1):
    layout = Layout(program, folder, held, name, nodes_max=nodes)
    cluster, clients = layout.cluster, protect_table(layout)

    with layout.broken_link(US, EU):
        until("the second router has left the first region", lambda: routed(cluster)[1] != US)
        put(clients[1], 1)
        until(f"the routers use one of {ROUTES[name]}", lambda: routed(cluster) in ROUTES[name])
        time.sleep(SETTLE_S)
        for number, client in enumerate(clients):
            put(client, number)
        route = routed(cluster)
        assert route in ROUTES[name]
        assert states(cluster) == {"Active"}
        # A failback would fail now.
        until("the status advises the repair", lambda: "Next: repair the network" in cluster.run("status"))

    until("the routers meet", lambda: set(routed(cluster)) == {route[1]})
    count = lambda: clients[0].call("Scan", {"TableName": TABLE})["Count"]
    until("the regions have exchanged their writes", lambda: count() == len(clients))
    cluster.run("failback", US, "--yes")
    until("the routers have returned", lambda: set(routed(cluster)) == {US})
    assert count() == len(clients)
