"""Overload, failover and planned moves under the load of a fleet of SDK clients.

Two regions of three nodes and a third of one node are 60 ms apart. They share one core, each under a CPU
quota, and the router and the fleet share another. Loads are multiples of the capacity, which each test
measures first. Run them with a release build on an idle machine, and with `TMPDIR=/dev/shm` if the disk that
the regions share is slow.
"""

import concurrent.futures
import math
import time

import pytest

from support.figures import Figures
from support.fleet.client import Fleet, measure_capacity, running
from support.fleet.report import NORMAL_SHARE, PROMPT_S, STEADY_S
from support.fleet.workloads import Increments, Outcome, key, puts, puts_and_gets
from support.meridian import insist, until
from support.servers import REGIONS, TABLE, Cluster

pytestmark = pytest.mark.root

HOME, NEXT, THIRD = REGIONS
# The time that admission control has to adapt to a new load.
ADAPTATION_S = 2
KILL_AT_S = 4
SLOW_PERCENT_MAX = 100 - 100 * NORMAL_SHARE
# The load before, between and after the planned moves.
REST_S = 3


def start(program, folder, held, region_cores, partitions=4, is_strong=False):
    cluster = Cluster.start(
        program,
        folder,
        held,
        regions=REGIONS,
        size={HOME: 3, NEXT: 3, THIRD: 1},
        cores={HOME: region_cores, NEXT: region_cores, THIRD: region_cores / 2},
        settings="latency_ms = 60",
        # A split would change the capacity.
        node_settings="split_requests_per_second = 1000000000",
        # As in the shipped configuration.
        router_settings="follow_routers = true\nleave_degraded = true",
        partitions=partitions,
        has_index=False,
        is_strong=is_strong,
    )
    # Stopping seven nodes gracefully would add seconds to each test.
    for region in REGIONS:
        held.callback(cluster.kill, region)
    wait_for_traffic_in(cluster, HOME)
    return cluster


def wait_for_traffic_in(cluster, region):
    until(f"the router uses {region}", lambda: cluster.router_status()["region"] == region)


def moves(cluster):
    return [f"{move['from']} to {move['to']}: {move['reason']}" for move in cluster.router_status()["moves"]]


def longest_lag_s(cluster, fleet):
    """Samples the replication lag once a second, for as long as the fleet runs."""
    lags = []
    for second in range(1, int(fleet.end) + 1):
        fleet.sleep_until(second)
        lags.append(cluster.replication_lag_s(HOME, NEXT))
    return max(lags)


def naming_s(program, cluster, fleet):
    """When `status` said that the serving region is overloaded. It is infinite if the load ended first."""
    fleet.sleep_until(ADAPTATION_S)
    while fleet.is_running():
        if any(f"region {HOME} is overloaded" in one for one in cluster.admin(program, "status")["concerns"]):
            return fleet.elapsed_s()
        time.sleep(1)
    return math.inf


def slow_percent(report, begin, end):
    return 100 * (1 - report.prompt_share(begin, end))


def check_throttles(figures, name, report):
    figures.check(f"throttles without a delay {name}", report.throttles_without_delay, 0, "responses")
    closed = 100 * report.throttles_that_closed / max(1, report.total(Outcome.THROTTLED))
    figures.check(f"throttles that closed the connection {name}", closed, 1, "%")


def check_failover(figures, cluster, workload, rate, recovery_s_max):
    """Kills the serving region. The load lasts long enough to show that a recovery at the limit is steady."""
    print(f"{HOME} is killed after {KILL_AT_S} s:")
    before = moves(cluster)
    seconds = KILL_AT_S + recovery_s_max + STEADY_S + 0.5
    with running(Fleet(cluster.endpoint, workload, seconds, rate)) as fleet:
        fleet.sleep_until(KILL_AT_S)
        assert cluster.router_status()["region"] == HOME, moves(cluster)
        killed = fleet.elapsed_s()
        cluster.kill(HOME)
    slow = slow_percent(fleet.report, ADAPTATION_S, KILL_AT_S - PROMPT_S)
    figures.check("slow or failed calls before the kill", slow, SLOW_PERCENT_MAX, "%")
    figures.check("recovery from the kill", fleet.report.recovery_s(killed), recovery_s_max, "s")
    print(f"moves: {moves(cluster)[len(before) :]}")


@pytest.mark.soak(minutes=2)
def test_goodput_curve_and_failover(
    program,
    folder,
    held,
    region_cores=0.4,
    seconds=8,
    loss_max=30,
    write_loss_max=50,
    lag_ms_max=1500,
    recovery_s_max=10,
):
    """A loss is the percentage of the capacity that is not served. Nodes may admit fewer writes to protect
    replication, so `write_loss_max` only rules out a collapse, which would also keep the lag low."""
    cluster = start(program, folder, held, region_cores)
    before = moves(cluster)
    mixed = puts_and_gets()
    writes = puts()
    write_capacity = measure_capacity(cluster.endpoint, writes)
    capacity = measure_capacity(cluster.endpoint, mixed)

    def offer(name, workload, rate, watch=lambda fleet: None):
        """Returns the report. `watch` runs beside the load."""
        print(f"{name}:")
        with running(Fleet(cluster.endpoint, workload, seconds, rate)) as fleet:
            with concurrent.futures.ThreadPoolExecutor(1) as pool:
                lag_s = pool.submit(longest_lag_s, cluster, fleet)
                watch(fleet)
        figures.check(f"replication lag {name}", 1000 * lag_s.result(), lag_ms_max, "ms")
        assert moves(cluster) == before, f"the router moved the traffic {name}"
        return fleet.report

    def check_goodput(name, report, peak, limit):
        goodput = report.rate(Outcome.SERVED, ADAPTATION_S)
        print(f"goodput {name}: {goodput:.0f} calls/s, {goodput / peak:.0%} of the capacity")
        figures.check(f"loss {name}", 100 - 100 * goodput / peak, limit, "%")
        check_throttles(figures, name, report)

    def watch_status(fleet):
        # A command that began under the load may end after it.
        figures.check("status names the overload after", naming_s(program, cluster, fleet), 2 * seconds, "s")

    with Figures() as figures:
        name = "at 0.5 times the capacity"
        report = offer(name, mixed, capacity / 2)
        figures.check(f"throttles {name}", report.total(Outcome.THROTTLED), 0, "responses")
        figures.check(f"slow or failed calls {name}", slow_percent(report, 0, seconds), SLOW_PERCENT_MAX, "%")

        name = "at 1.5 times the capacity"
        check_goodput(name, offer(name, mixed, 1.5 * capacity), capacity, loss_max)

        name = "at 3 times the capacity"
        report = offer(name, mixed, 3 * capacity, watch_status)
        check_goodput(name, report, capacity, loss_max)
        throttles = report.total(Outcome.THROTTLED)

        name = "at 3 times the capacity for writes"
        check_goodput(name, offer(name, writes, 3 * write_capacity), write_capacity, write_loss_max)

        check_failover(figures, cluster, mixed, capacity / 2, recovery_s_max)
    assert throttles, "nothing was throttled at 3 times the capacity"


@pytest.mark.soak(minutes=1)
@pytest.mark.parametrize(
    "table", [{"is_strong": True}, {"partitions": 64}], ids=["strong_table", "64_partitions"]
)
def test_failover_at_half_of_the_capacity(program, folder, held, table, region_cores=0.4, recovery_s_max=10):
    cluster = start(program, folder, held, region_cores, **table)
    workload = puts_and_gets()
    capacity = measure_capacity(cluster.endpoint, workload)
    with Figures() as figures:
        check_failover(figures, cluster, workload, capacity / 2, recovery_s_max)


def counters(node):
    """The value of each counter by its id. One page holds them all."""
    page = insist(node.endpoint, "Scan", {"TableName": TABLE, "ConsistentRead": True})
    return {item["id"]["S"]: int(item["n"]["N"]) for item in page["Items"]}


def converged_counters(cluster):
    def agreed():
        first, *others = (counters(cluster.nodes(region)[0]) for region in REGIONS)
        return first if all(other == first for other in others) else None

    return until("all regions have the same counters", agreed)


@pytest.mark.soak(minutes=1)
def test_planned_moves_under_overload_lose_no_update(
    program, folder, held, region_cores=0.4, factor=2.0, move_s_max=30
):
    cluster = start(program, folder, held, region_cores)
    increments = Increments()
    capacity = measure_capacity(cluster.endpoint, increments)
    # The times at which a region had served the load for `REST_S`.
    rested = []

    def rest():
        time.sleep(REST_S)
        rested.append(fleet.elapsed_s())

    def move(target, *words):
        began = fleet.elapsed_s()
        cluster.admin(program, "region", *words, "--timeout", f"{move_s_max}s")
        wait_for_traffic_in(cluster, target)
        print(f"{words[0]}: from {began:.1f} s to {fleet.elapsed_s():.1f} s")

    seconds = 2 * move_s_max + 4 * REST_S
    with running(Fleet(cluster.endpoint, increments, seconds, factor * capacity)) as fleet:
        rest()
        assert cluster.router_status()["region"] == HOME, moves(cluster)
        move(NEXT, "evacuate", HOME, "--to", NEXT)
        rest()
        move(HOME, "failback", HOME)
        rest()
        assert fleet.is_running(), "the moves outlasted the load"
        fleet.stop()

    ledger = increments.ledger
    acknowledged = sum(len(account.acknowledged) for account in ledger)
    refused = sum(account.refused for account in ledger)
    unknown = sum(account.unknown for account in ledger)
    final = converged_counters(cluster)
    print(f"{acknowledged} acknowledged, {refused} refused, {unknown} unknown; {sum(final.values())} applied")
    violations = []
    for number, account in enumerate(ledger):
        name = key(number)["id"]["S"]
        if violation := account.violation(final.get(name, 0)):
            violations.append(f"{name} {violation}")
    assert not violations, f"{len(violations)} counters are wrong: {violations[:5]}"

    # The ledger proves little unless each region both served and throttled, and most outcomes are known.
    for end in rested:
        for outcome in Outcome.SERVED, Outcome.THROTTLED:
            assert fleet.report.rate(outcome, end - 2, end), f"nothing was {outcome.name} until {end:.0f} s"
    assert unknown < fleet.report.total(Outcome.THROTTLED) / 2
