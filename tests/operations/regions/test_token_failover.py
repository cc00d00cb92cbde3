"""Transactions are committed through one router, their region crashes, and they are retried through another
router. None is applied twice. One has replicated only in part: it is in progress until the region returns.
"""

import contextlib

import pytest

from support.links import Links, Nodes
from support.meridian import Failed, call, create_table, insist, until

REGIONS = ["east", "west"]
TABLES = ["accounts", "ledger"]


def deposit(name, tables):
    """A transaction that adds 100 to the item `name` of each table."""
    update = {
        "Key": {"id": {"S": name}},
        "UpdateExpression": "ADD n :n",
        "ExpressionAttributeValues": {":n": {"N": "100"}},
    }
    actions = [{"Update": {"TableName": table, **update}} for table in tables]
    return {"ClientRequestToken": name, "TransactItems": actions}


def balances(endpoint, name):
    key = {"Key": {"id": {"S": name}}, "ConsistentRead": True}
    found = (insist(endpoint, "GetItem", {"TableName": table, **key}) for table in TABLES)
    return [int(one["Item"]["n"]["N"]) if one else None for one in found]


def expect(endpoint, name, wanted):
    if (found := balances(endpoint, name)) != wanted:
        raise AssertionError(f"{name} is {found} at {endpoint}, expected {wanted}")


def commit(endpoint, request):
    until("a transaction succeeds", lambda: call(endpoint, "TransactWriteItems", request) is not None)


def is_in_progress(endpoint, request):
    try:
        call(endpoint, "TransactWriteItems", request)
    except Failed as failed:
        return "TransactionInProgressException" in failed.body
    raise AssertionError("the retry of a partly replicated transaction succeeded")


def run(nodes, stack):
    for node in nodes.ports:
        with open(f"{nodes.folder}/{node}.toml", "a") as config:
            config.write(f"allow_faults = true\npartitions = {node + 1}\n")
    nodes.found()
    for table in TABLES:
        create_table(nodes.endpoint(1), table)
        nodes.add_replicas(table, REGIONS[1:])
    first, second = nodes.start_router(stack), nodes.start_router(stack)
    west = nodes.endpoint(2)

    whole, partial = deposit("whole", TABLES), deposit("partial", TABLES)
    commit(first, whole)
    until("it replicates", lambda: balances(west, "whole") == [100, 100])
    pause = ["pause-replication", "--region", REGIONS[0], "--table", TABLES[1], "--for", "10m"]
    until("replication is paused", lambda: nodes.command(1, "fault", "start", *pause))
    commit(first, partial)
    until("one part replicates", lambda: balances(west, "partial") == [100, None])

    nodes.lose(1)
    for router in (second, first):
        commit(router, whole)
        until("it is in progress", lambda router=router: is_in_progress(router, partial))
    expect(west, "whole", [100, 100])
    expect(west, "partial", [100, None])

    nodes.start(1)
    until("the region is ready", lambda: nodes.is_ready(1))
    until("replication resumes", lambda: nodes.command(1, "fault", "stop"))
    commit(second, partial)
    for endpoint in (second, nodes.endpoint(1)):
        for name in ("whole", "partial"):
            expect(endpoint, name, [100, 100])


@pytest.mark.ci
def test_transaction_retried_after_failover(program, folder):
    with contextlib.ExitStack() as stack:
        nodes = Nodes(program, folder, Links(1e8, 0.02), REGIONS)
        stack.callback(nodes.stop)
        run(nodes, stack)
    print("2 transactions retried through 2 routers, none applied twice")
