"""A table with an RPO limit of 5 s, in three regions with a round trip of 60 ms.

An isolated region stops accepting writes by itself while the router's clients carry on elsewhere, and
nothing is refused without a fault. No region is ever marked Lost.
"""

import collections
import contextlib
import json
import re
import statistics
import threading
import time

import pytest

from support.drills.deployment import small_playground
from support.drills.drill import SHORT, Drill
from support.figures import Figures
from support.links import DirectLinks, Nodes
from support.meridian import ROOT, Failed, create_table, get, has, insist, put, until

REGIONS = ["east", "west", "north"]
BOUNDED, UNBOUNDED = "bounded", "unbounded"
LIMIT_S = 5
ROUND_TRIP_MS = 60
# A router resends only to a region that has been healthy for this long.
LEAVE_AFTER_MS = 5000

Write = collections.namedtuple("Write", "key began ended outcome")


def write(endpoint, table, key):
    began, outcome = time.monotonic(), "ok"
    try:
        put(endpoint, table, key)
    except Failed as failed:
        is_refusal = failed.status == 503 and "RPO limit" in failed.body
        outcome = "refused" if is_refusal else "failed"
    except OSError:
        outcome = "failed"
    return Write(key, began, time.monotonic(), outcome)


@contextlib.contextmanager
def writing(endpoint, table, name):
    """Puts new items, without retries, until the block ends. Yields the growing list of writes."""
    writes, stop = [], threading.Event()

    def run():
        while not stop.wait(0.02):
            writes.append(write(endpoint, table, f"{name}-{len(writes)}"))

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield writes
    finally:
        stop.set()
        thread.join()


def having(outcome, writes):
    return [one for one in writes if one.outcome == outcome]


def median_ms(writes):
    return 1000 * statistics.median(one.ended - one.began for one in having("ok", writes))


def keys(endpoint, table):
    request, found = {"TableName": table, "ConsistentRead": True}, set()
    while True:
        page = insist(endpoint, "Scan", request)
        found |= {item["id"]["S"] for item in page["Items"]}
        if "LastEvaluatedKey" not in page:
            return found
        request["ExclusiveStartKey"] = page["LastEvaluatedKey"]


def total(nodes, metric):
    pages = "".join(get(f"{nodes.admin(node)}/metrics") for node in nodes.ports)
    return sum(map(float, re.findall(rf"^{metric}(?:{{.*}})? (\S+)$", pages, re.M)))


def admin(nodes, *words):
    """Runs a command that names every node."""
    others = [word for node in list(nodes.ports)[1:] for word in ("--endpoint", nodes.admin(node))]
    return json.loads(nodes.command(1, *words, *others))


@contextlib.contextmanager
def cluster(program, folder, nodes_per_region):
    """Yields the nodes, and the endpoint of a router."""
    with contextlib.ExitStack() as stack:
        regions = [region for region in REGIONS for _ in range(nodes_per_region)]
        nodes = Nodes(program, folder, DirectLinks(), regions)
        stack.callback(nodes.stop)
        for node in nodes.ports:
            with open(f"{folder}/{node}.toml", "a") as config:
                config.write(f"allow_faults = true\nlatency_ms = {ROUND_TRIP_MS}\n")
        nodes.found()
        router = nodes.start_router(stack, LEAVE_AFTER_MS, ROUND_TRIP_MS)
        for table in BOUNDED, UNBOUNDED:
            create_table(nodes.endpoint(1), table)
            nodes.add_replicas(table, REGIONS[1:])
        until("the limit is set", lambda: admin(nodes, "table", "set-rpo", BOUNDED, f"{LIMIT_S}s"))
        yield nodes, router


def isolate(nodes, router, seconds, figures):
    east, west, north = (nodes.endpoint(nodes.of(region)[0]) for region in REGIONS)
    with (
        writing(east, BOUNDED, "direct") as direct,
        writing(router, BOUNDED, "routed") as routed,
        writing(router, UNBOUNDED, "other") as other,
    ):
        until("all clients write", lambda: all(having("ok", one) for one in (direct, routed, other)))
        admin(nodes, "fault", "start", "isolate", "--region", REGIONS[0], "--for", "1h")
        cut = time.monotonic()
        time.sleep(seconds)
        late = lambda writes: [one for one in writes if one.began > cut + LIMIT_S + 1]
        until("the region refuses", lambda: having("refused", late(direct)))
        until("the router's clients write", lambda: having("ok", late(routed)) and having("ok", late(other)))

    assert not having("refused", routed + other)
    accepted = having("ok", direct)
    figures.check("last write accepted after the cut", accepted[-1].began - cut, LIMIT_S + 1, "s")
    assert total(nodes, "meridian_rpo_refusals_total") >= len(having("refused", direct))
    local, remote = keys(east, BOUNDED), keys(west, BOUNDED) | keys(north, BOUNDED)
    assert not {one.key for one in having("refused", direct)} & (local | remote)
    assert {one.key for one in having("ok", late(routed))} <= remote - local
    assert all(has(east, UNBOUNDED, one.key) for one in having("ok", late(other))[-5:])
    stranded = [one for one in accepted if one.key not in remote]
    print(f"{len(stranded)} direct writes stranded, over {stranded[-1].ended - stranded[0].ended:.1f} s")
    print(f"{len(having('refused', direct))} direct writes refused")
    print(f"router: {len(routed)} writes, {len(having('failed', routed))} failed")
    print(f"median write: {median_ms(direct):.1f} ms direct, {median_ms(late(routed)):.1f} ms resent")

    admin(nodes, "fault", "stop")
    ended = time.monotonic()
    until("the region accepts writes again", lambda: write(east, BOUNDED, "again").outcome == "ok")
    print(f"writes resumed {time.monotonic() - ended:.1f} s after the isolation")
    acknowledged = {one.key for one in having("ok", direct + routed)}
    until("the regions converge", lambda: acknowledged <= keys(east, BOUNDED) & keys(west, BOUNDED))


@pytest.mark.ci
def test_an_isolated_region_stops(program, folder):
    with cluster(program, folder, 1) as (nodes, router), Figures() as figures:
        isolate(nodes, router, LIMIT_S + 1, figures)


@pytest.mark.soak(minutes=2)
def test_a_long_isolation(program, folder, seconds=60, nodes_per_region=3):
    with cluster(program, folder, nodes_per_region) as (nodes, router), Figures() as figures:
        isolate(nodes, router, seconds, figures)


@pytest.mark.soak(minutes=12)
def test_no_refusal_without_a_fault(program, folder, minutes=10, nodes_per_region=3):
    """Load from every region alternates with pauses in which the partitions stay awake, or fall asleep."""
    with cluster(program, folder, nodes_per_region) as (nodes, _):
        endpoints = [nodes.endpoint(nodes.of(region)[-1]) for region in REGIONS]
        writes, waking = {BOUNDED: [], UNBOUNDED: []}, {BOUNDED: [], UNBOUNDED: []}
        end, rounds = time.monotonic() + 60 * minutes, 0

        def is_asleep():
            status = json.loads(nodes.command(1, "status"))
            return all(one["asleep"] for one in status["partitions"])

        while time.monotonic() < end:
            rounds += 1
            with contextlib.ExitStack() as load:
                clients = [
                    (table, load.enter_context(writing(endpoint, table, f"{rounds}-{number}")))
                    for table in writes
                    for number, endpoint in enumerate(endpoints)
                ]
                if rounds == 2:
                    nodes.command(1, "partition", "split", BOUNDED)
                time.sleep(25)
            for table, done in clients:
                writes[table] += done
            if rounds % 2:
                time.sleep(4 * LIMIT_S)
                continue
            time.sleep(60)
            until("the first region's partitions sleep", is_asleep, 180)
            for table, done in waking.items():
                done.append(write(endpoints[0], table, f"waking-{rounds}"))

        for table, done in writes.items():
            print(f"{table}: {len(done)} writes, {len(having('failed', done))} failed", end=", ")
            print(f"median {median_ms(done):.2f} ms, after sleeping {median_ms(waking[table]):.0f} ms")
        assert not having("refused", writes[BOUNDED] + waking[BOUNDED])
        assert total(nodes, "meridian_rpo_refusals_total") == 0


@pytest.mark.soak(minutes=3)
def test_drill_and_monitor_bound_their_tables(program, folder):
    with small_playground(program, folder) as playground:
        paused = ROOT / "deploy/drills/replication-paused.toml"
        words = ["run", paused, "--consistency", "bounded", "--trials", 1, "--yes", *SHORT]
        with Drill(playground, *words) as drill:
            (trial,) = drill.finish("passed")["trials"]
        print(f"RPO {trial['rpo_ms']:.0f} ms, RTO {trial['rto_ms']:.0f} ms, {trial['failed']} failed")
        assert 0 < trial["rpo_ms"] <= 1000 * (LIMIT_S + 1)

        def monitor(duration, *flags):
            words = ["--for", duration, "--report", folder / "outages", "--output", "json", *flags]
            return json.loads(playground.run("monitor", *words))

        def limits_after(*flags):
            monitor("1s", *flags)
            return [one["rpo_limit_ms"] for one in playground.admin("status").get("rpo_limits", [])]

        assert limits_after("--consistency", "bounded", "--rpo-limit", "8s") == [8000] * 3
        assert limits_after() == [8000] * 3

        # Every write is resent, which is neither an outage nor a loss.
        pause = ["pause-replication", "--region", playground.regions[0], "--for", "5m"]
        playground.admin("fault", "start", *pause)
        time.sleep(9)
        flags = ["--consistency", "bounded", "--rpo-limit", "8s", "--p99-limit", "5s", "--rpo-max", "0"]
        assert monitor("8s", *flags)["verdict"] == "passed"
        playground.admin("fault", "stop")
        assert limits_after("--consistency", "eventual") == []
