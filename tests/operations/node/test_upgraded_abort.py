"""Release 0.6.0 aborts when many large items of one partition expire together, and again after each restart.
The new binary opens the same directories, completes the expiry, and has all other items.
"""

import time

import pytest

from support.large_items.items import collection, new_item, text
from support.large_items.table import KEYS
from support.meridian import Failed, call, create_table, insist, until
from support.servers import Cluster

SESSIONS = {"TableName": "sessions"}
# Their old images exceed the largest entry that a Raft log accepts.
EXPIRED = collection("user", 260)
KEPT = collection("user", 5, first=len(EXPIRED)) + collection("other", 5)
ABORT_S = 60
TIMEOUT_S = 120


def read(endpoint, key):
    request = SESSIONS | {"Key": key.attributes(), "ConsistentRead": True}
    return insist(endpoint, "GetItem", request).get("Item")


def fill(endpoint):
    """Returns the items that do not expire."""
    stream = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
    create_table(endpoint, SESSIONS["TableName"], StreamSpecification=stream, **KEYS)
    kept = {key: new_item(key, text()) for key in KEPT}
    expiry = {"ends": {"N": str(int(time.time()) - 60)}}
    for key in KEPT + EXPIRED:
        item = kept.get(key) or new_item(key, text()) | expiry
        insist(endpoint, "PutItem", SESSIONS | {"Item": item})
    return kept


def enable_expiry(endpoint):
    """The node can abort before it responds."""
    enabled = {"TimeToLiveSpecification": {"Enabled": True, "AttributeName": "ends"}}
    try:
        call(endpoint, "UpdateTimeToLive", SESSIONS | enabled)
    except Failed as failed:
        assert failed.status >= 500, failed.body
    except OSError:
        pass


def has_aborted(node):
    if node.process.poll() is None:
        return False
    with open(f"{node.path}.log") as log:
        assert "the Raft log cannot be written" in log.read(), f"{node.path} ended for another reason"
    return True


@pytest.mark.soak(minutes=1)
@pytest.mark.parametrize("size", [1, 3])
def test_a_directory_on_which_an_expiry_aborted_opens_and_serves(released, program, folder, held, size):
    cluster = Cluster.start(released, folder, held, size=size)
    nodes = cluster.servers[:-1]
    endpoint = nodes[0].endpoint
    kept = fill(endpoint)
    enable_expiry(endpoint)
    deadline = time.monotonic() + ABORT_S
    while sum(map(has_aborted, nodes)) <= size // 2 and time.monotonic() < deadline:
        time.sleep(0.2)
    if not any(map(has_aborted, nodes)):
        pytest.skip(f"the released program did not abort within {ABORT_S} s of the expiry of large items")

    for node in nodes:
        node.process.kill()
        node.process.wait()
    for node in nodes:
        node.start(program)
    for node in nodes:
        until(f"{node.path} is ready", node.is_ready, TIMEOUT_S)

    for key in EXPIRED:
        until(f"{key} expires", lambda it=key: read(endpoint, it) is None, TIMEOUT_S)
    kept[EXPIRED[0]] = new_item(EXPIRED[0], text())
    insist(endpoint, "PutItem", SESSIONS | {"Item": kept[EXPIRED[0]]})
    for node in nodes:
        damaged = [key for key, item in kept.items() if read(node.endpoint, key) != item]
        assert not damaged, f"{node.path} returns other items"
