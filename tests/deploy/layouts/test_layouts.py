"""Each reference layout passes its scheduled drill, and survives the loss of each region with its router.

An application and `meridian monitor` reach the routers through HAProxy. The operator does only what
`meridian status` advises. At the end, the reports must agree with what the application saw.
"""

import dataclasses
import itertools
import json
import subprocess
import threading
import time
from typing import NamedTuple

import pytest

from support.drills.advice import Operator
from support.drills.client import Client
from support.drills.drill import LIGHT
from support.drills.layout import BALANCER_ADDRESS, LAYOUTS, Layout
from support.drills.schedule import add_drill_key
from support.haproxy import Backend, HAProxy
from support.meridian import Failed, free_ports, until
from support.servers import all_items

ORDERS = "orders"
# A table that is meant to exist only in the first region, like that of a stream's consumers.
LEASES = "leases"
# A write is in flight to the other regions for half of this time, and a kill then strands it.
ROUND_TRIP_MS = 200
# Routers recognize another router's clients by the traffic of the preceding 10 s.
STEADY_S = 11
# Each client has its own connections to HAProxy, so its interruptions differ a little from those of another.
RTO_TOLERANCE_MS = 750
# An upper bound of an RTO also includes the interval of the routers' heartbeats, or the delay of a probe.
BOUND_MARGIN_MS = 2000
# The advice for a busy machine, to which the test cannot add nodes. It waits instead.
OVERLOAD = "reduce its load"
# The reports take an RPO from the versions of the writes, and from the routers' last probes.
RPO_TOLERANCE_MS = 500
# The monitor's threshold is 200 ms, but its requests do not coincide with the application's.
NOTICEABLE_MS = 100


def now_ms():
    """The clock of the reports."""
    return time.time() * 1000


class Write(NamedTuple):
    key: str
    sent_ms: float
    ended_ms: float
    is_acknowledged: bool


class Writer(threading.Thread):
    """Writes distinct keys one at a time, without retries, and records the outcome of each."""

    def __init__(self, client, table, pause_s):
        super().__init__(daemon=True)
        self.client, self.table, self.pause_s = client, table, pause_s
        self.writes, self.has_succeeded, self.over = [], threading.Event(), threading.Event()

    def run(self):
        while not self.over.wait(self.pause_s):
            key, sent_ms = f"key-{len(self.writes)}", now_ms()
            try:
                self.client.call("PutItem", {"TableName": self.table, "Item": {"id": {"S": key}}})
                self.writes.append(Write(key, sent_ms, now_ms(), True))
                self.has_succeeded.set()
            except (Failed, OSError):
                self.writes.append(Write(key, sent_ms, now_ms(), False))

    def stop(self):
        self.over.set()
        self.join()

    def wait_for_success(self):
        self.has_succeeded.clear()
        assert self.has_succeeded.wait(120), f"no write to {self.table} succeeds"

    def between(self, from_ms, until_ms):
        return [write for write in self.writes if write.ended_ms >= from_ms and write.sent_ms <= until_ms]

    def errors(self, from_ms, until_ms):
        return sum(not write.is_acknowledged for write in self.between(from_ms, until_ms))

    def longest_gap_ms(self, from_ms, until_ms):
        """The longest time without an acknowledgement that overlaps a period."""
        times = [write.ended_ms for write in self.writes if write.is_acknowledged]
        gaps = itertools.pairwise(times)
        return max(end - start for start, end in gaps if end >= from_ms and start <= until_ms)

    def missing(self):
        """The acknowledged writes that a consistent scan does not find."""
        acknowledged = [write for write in self.writes if write.is_acknowledged]
        found = all_items(self.client, Client.call, self.table)
        return [write for write in acknowledged if write.key not in found]


@dataclasses.dataclass
class Loss:
    """The loss of a region, as the application and the operator saw it."""

    region: str
    # Whether the operator overrides a majority that was lost with the region, instead of waiting.
    overrides: bool = False
    killed_ms: float = 0
    # The largest replication lag from the serving region just before, and the time up to which it
    # promises that every write has been replicated.
    lag_ms: float = 0
    replicated_ms: float = 0
    rto_ms: float = 0
    # The writes that were missing directly after the failover, and when the region returned.
    missing: list = dataclasses.field(default_factory=list)
    stranded: list = dataclasses.field(default_factory=list)
    # The keys of the stranded writes that the failback lists.
    listed: set = dataclasses.field(default_factory=set)
    commands: list = dataclasses.field(default_factory=list)


class Monitor:
    def __init__(self, cluster, url, held):
        self.cluster, self.address = cluster, f"127.0.0.1:{free_ports(1)[0]}"
        self.reports = cluster.folder / "monitor"
        command = [cluster.program, "monitor", *cluster.options, "--via", url, "--report", self.reports]
        command += ["--listen", self.address, "--window", "3s", "--p99-limit", "1s"]
        with open(cluster.folder / "monitor.log", "w") as log:
            self.process = subprocess.Popen(command, env=cluster.environment, stdout=log, stderr=log)
        held.callback(self.process.kill)

    def metric(self, name):
        assert self.process.poll() is None, "the monitor has exited"
        return self.cluster.metrics(f"http://{self.address}").get(f"meridian_monitor_{name}")

    def wait_until_it_sees(self, region, is_up):
        """Waits until the monitor knows whether the region is up, and has reported every outage."""
        expected = {f'region_up{{region="{region}"}}': is_up, "available": 1, "outage_open": 0}
        sees = lambda: all(self.metric(name) == value for name, value in expected.items())
        until(f"the monitor has {expected}", sees, 120)

    def wait_for_moves(self, count):
        until(f"the monitor has seen {count} moves", lambda: self.metric("moves_total") == count)

    def stop(self):
        self.process.terminate()
        assert self.process.wait(120) == 0, "the monitor has found a failure"

    def outages(self):
        """The reports by the ids of their runs."""
        files = self.reports.glob("outage-*/report.json")
        return {file.parent.name: json.loads(file.read_text()) for file in files}


class Production:
    """A layout with its load balancer, application, monitor and operator."""

    def __init__(self, program, folder, held, name):
        self.layout = Layout(program, folder, held, name, f"latency_ms = {ROUND_TRIP_MS}")
        cluster = self.cluster = self.layout.cluster
        self.home, self.operator = cluster.regions[0], Operator(self.layout)
        self.is_automatic = name != "standby"
        # How often the traffic should have changed its region.
        self.moves = 0
        routers = [host.address for host in self.layout.hosts if host.is_router]
        backends = [
            Backend(address, f"https://{address}:8000", f"https://{address}:8100", address != routers[0])
            for address in routers
        ]
        balancer = HAProxy(folder, backends, "/health/ready", cluster.authority, address=BALANCER_ADDRESS)
        self.balancer = held.enter_context(balancer)
        self.drill_key = add_drill_key(cluster)
        self.shop_key = self.create_key("shop", "--tables", f"{ORDERS},{LEASES}")
        cluster.key_id, cluster.secret_key = self.create_key("owner", "--tables", "*", "--manage-tables")
        for node in cluster.nodes():
            client = cluster.client(node["endpoint"])
            until(f"node {node['id']} accepts the keys", lambda client=client: client.call("ListTables", {}))
        self.wait_for_balancer()
        cluster.healthy_state()
        for table in ORDERS, LEASES:
            cluster.client(balancer.url).create_table(table, [])
        cluster.run("protect", ORDERS, "--regions", "all", "--rto", "30s", "--rpo", "30s")
        self.monitor = Monitor(cluster, balancer.url, held)
        client = Client(balancer.url, cluster.tls, *self.shop_key)
        self.orders, self.leases = Writer(client, ORDERS, 0.025), Writer(client, LEASES, 0.25)
        for writer in self.orders, self.leases:
            writer.start()
            held.callback(writer.stop)
            writer.wait_for_success()
        for region in cluster.regions:
            self.monitor.wait_until_it_sees(region, is_up=True)
        self.restore()

    def create_key(self, *words):
        key = json.loads(self.cluster.run("key", "create", *words, "--output", "json"))
        return key["access_key_id"], key["secret_access_key"]

    def wait_for_balancer(self):
        count = len(self.balancer.servers())
        until("HAProxy uses every router", lambda: len(self.balancer.checked_healthy()) == count)

    def restore(self):
        """Follows the advice until only the regional table is left to improve."""
        protect = f"meridian protect {LEASES} "
        self.operator.unreachable = set()
        self.operator.follow(
            "the cluster is healthy",
            lambda status: status.passes and status.says(protect),
            lambda step: not step.command.startswith(protect) and OVERLOAD not in step.advice,
        )
        self.wait_for_balancer()
        assert self.cluster.router()["region"] == self.home

    def run_scheduled_drill(self):
        environment = {
            "AWS_ACCESS_KEY_ID": self.drill_key["access_key_id"],
            "AWS_SECRET_ACCESS_KEY": self.drill_key["secret_access_key"],
        }
        health = f"{self.cluster.layout['router_admin']}/health/ready"
        drill = f"evacuate --abort-unless {health} --trials 1 {' '.join(LIGHT)} --p99-limit 5s"
        words = self.layout.unit_command(drill)
        began_ms = now_ms()
        pipes = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True}
        done = subprocess.run([self.cluster.program, *words], cwd="/", env=environment, **pipes)
        assert done.returncode == 0, f"exit status {done.returncode}: {done.stderr}{done.stdout}"
        assert self.orders.errors(began_ms, now_ms()) == self.leases.errors(began_ms, now_ms()) == 0
        self.restore()
        self.moves += 2
        self.monitor.wait_for_moves(self.moves)

    def lag_ms(self):
        lags = []
        for region in self.cluster.regions[1:]:
            rows = json.loads(self.cluster.get(f"{self.cluster.nodes(region)[0]['admin']}/admin/lag"))["lag"]
            lags += [row["lag_ms"] for row in rows if (row["table"], row["origin"]) == (ORDERS, self.home)]
        return max(lags)

    def lose(self, loss):
        """Kills a region, and follows the advice for as long as its hosts cannot be reached."""
        hosts = self.layout.hosts_of(loss.region)
        time.sleep(STEADY_S)
        asked_ms = now_ms()
        loss.lag_ms = self.lag_ms()
        loss.replicated_ms = asked_ms - loss.lag_ms
        self.orders.wait_for_success()
        for host in hosts:
            host.kill()
        loss.killed_ms = now_ms()
        for host in hosts:
            host.process.wait()
        self.operator.unreachable = {host.address for host in hosts}
        # The first acknowledgement may have been on its way.
        for _ in range(2):
            self.orders.wait_for_success()
        loss.rto_ms = self.orders.longest_gap_ms(loss.killed_ms, now_ms())
        loss.missing = self.orders.missing()

        def accepts(step):
            if self.is_automatic:
                return False
            if "--without-majority" in step.command:
                return loss.overrides
            return "permanently lost" not in step.advice and OVERLOAD not in step.advice

        def is_done(status):
            return status.says("is marked Lost.") or status.says("--without-majority")

        self.operator.follow(f"only the return of {loss.region} is left", is_done, accepts)
        if loss.region in self.cluster.regions:
            self.monitor.wait_until_it_sees(loss.region, is_up=False)
        time.sleep(max(0, STEADY_S - (now_ms() - loss.killed_ms) / 1000))
        loss.stranded = self.orders.missing()

    def expected_commands(self, loss):
        commands = ["systemctl start meridian"]
        if loss.overrides:
            commands.insert(0, f"meridian admin region fail {loss.region} --without-majority")
        elif not self.is_automatic and loss.region != self.home:
            commands.insert(0, f"meridian admin region fail {loss.region}")
        if loss.region in self.cluster.regions:
            commands.append("systemctl start meridian-router")
        return [*commands, f"meridian failback {loss.region}"]

    def listed_keys(self, region):
        """Repeats a failback, which then only lists the stranded writes again."""
        failback = self.cluster.admin("region", "failback", region)
        assert failback["unchanged"], failback
        return {write["key"]["id"]["S"] for write in failback["stranded"] if write["table"] == ORDERS}

    def survive(self, loss):
        self.operator.history = loss.commands
        self.lose(loss)
        assert all(write.ended_ms > loss.replicated_ms for write in loss.missing), loss
        if loss.region == self.home:
            self.moves += 2
            # The injected delay must be real: these writes cannot have left the region.
            since_ms = loss.killed_ms - ROUND_TRIP_MS / 2
            for write in self.orders.writes:
                if write.is_acknowledged and since_ms < write.sent_ms and write.ended_ms < loss.killed_ms:
                    assert write in loss.stranded, loss
        else:
            assert loss.missing == [] and self.orders.errors(loss.killed_ms, now_ms()) == 0, loss
        self.restore()
        self.operator.history = []
        assert loss.commands == self.expected_commands(loss)
        loss.listed = self.listed_keys(loss.region)
        at_risk = self.orders.between(loss.replicated_ms, loss.killed_ms) if loss.region == self.home else []
        assert {write.key for write in loss.stranded} <= loss.listed <= {write.key for write in at_risk}
        self.monitor.wait_for_moves(self.moves)
        if loss.region in self.cluster.regions:
            self.monitor.wait_until_it_sees(loss.region, is_up=True)
        assert self.orders.missing() == self.leases.missing() == []

    def report(self):
        """Runs `meridian report --check`, and returns its JSON if it passes."""
        folder = self.cluster.folder / "report"
        done = self.operator.meridian(["report", "--check", "--report", str(folder), *self.cluster.options])
        return done.returncode == 0 and json.loads((folder / "report.json").read_text())


def losses_of(production):
    """The serving region comes last. A router that had clients within a minute and then stops leaves the RTO
    unknown, which is what would happen to the one that took over."""
    home, *others = production.layout.regions
    losses = [Loss(region) for region in [*reversed(others), home]]
    if not production.is_automatic:
        losses.append(Loss(home, overrides=True))
    return losses


def agrees(figure, seen_ms):
    """Whether a figure of the report describes an interruption that the application saw."""
    margin_ms = {"measured": RTO_TOLERANCE_MS, "at_most": BOUND_MARGIN_MS}[figure["kind"]]
    return seen_ms - RTO_TOLERANCE_MS <= figure["value"] <= seen_ms + margin_ms


def check_outage(production, loss, outage, observed):
    """Compares the report's `outage`, and the monitor's report `observed`, with the application's view."""
    tables = {row["table"]: row for row in outage["tables"]}
    failback_ms = production.orders.longest_gap_ms(outage["failback_began_ms"], outage["returned_ms"] + 1000)
    print(f"{loss.region}: {outage['cause']}")
    print(f"  application: RTO {loss.rto_ms:.0f} ms, {len(loss.stranded)} stranded", end=", ")
    print(f"lag {loss.lag_ms} ms, failback {failback_ms:.0f} ms")
    assert outage["incomplete_reason"] is None and outage["drill"] is None, outage
    assert outage["began_ms"] < outage["failback_began_ms"] <= outage["returned_ms"], outage
    if loss.region not in production.cluster.regions:
        assert (outage["verdict"], tables, observed) == ("no_traffic", {}, None), outage
        return
    names = "rto_ms", "stranded", "rpo_ms", "failback_interruption_ms"
    rto, stranded, rpo, failback = (tables[ORDERS][name] for name in names)
    (trial,) = observed["trials"]
    print(f"  report: {outage['verdict']}, RTO {rto}, stranded {stranded}, RPO {rpo}, failback {failback}")
    print(f"  monitor: RTO {trial['rto_ms']:.0f} ms, RPO {trial['rpo_ms']:.0f} ms")
    assert stranded == {"kind": "measured", "value": len(loss.listed)} and rpo["kind"] == "measured", outage
    rpo_ms = rpo["value"]
    assert abs(outage["began_ms"] - loss.killed_ms) <= RTO_TOLERANCE_MS, outage
    assert agrees(rto, loss.rto_ms) and agrees(failback, failback_ms), outage
    assert abs(trial["rto_ms"] - loss.rto_ms) <= RTO_TOLERANCE_MS, trial
    assert tables[ORDERS]["is_met"] and observed["verdict"] == "passed", outage
    if loss.region != production.home:
        assert (outage["verdict"], rpo_ms, trial["rpo_writes"]) == ("passed", 0, 0), outage
        return
    assert outage["verdict"] == "unavailable" and tables[LEASES]["rpo_ms"]["kind"] == "unbounded", outage
    span_ms = max((loss.killed_ms - write.ended_ms for write in loss.stranded), default=0)
    rpo_ms_max = loss.killed_ms - loss.replicated_ms + RPO_TOLERANCE_MS
    assert span_ms - RPO_TOLERANCE_MS <= rpo_ms <= rpo_ms_max and trial["rpo_ms"] <= rpo_ms_max, outage
    assert trial["stranded"] == trial["rpo_writes"], trial


def check_reports(production, losses):
    report = until("the report passes", production.report, 120)
    assert [run["verdict"] for run in report["runs"] if run["kind"] == "drill"] == ["passed"]
    assert [move["region"] for move in report["planned_moves"] if move["drill"]] == [production.home]
    assert [outage["region"] for outage in report["outages"]] == [loss.region for loss in losses]
    observed = production.monitor.outages()
    for loss, outage in zip(losses, report["outages"], strict=True):
        run = report["runs"][outage["run"] - 1] if outage["run"] else None
        assert run is None or run["region"] == loss.region, run
        check_outage(production, loss, outage, run and observed.pop(run["id"]))
    # The monitor also reports the stalls of a busy machine, which the application must have noticed too.
    for run in (run for run in report["runs"] if run["id"] in observed):
        period = run["began_ms"], run["ended_ms"]
        gap_ms, (trial,) = production.orders.longest_gap_ms(*period), observed.pop(run["id"])["trials"]
        print(f"{run['id']}: the monitor saw {trial['rto_ms']:.0f} ms, and the application {gap_ms:.0f} ms")
        assert trial["rpo_writes"] == 0, run
        assert gap_ms >= NOTICEABLE_MS or production.orders.errors(*period), run
    assert not observed, "the cluster has not stored every report of the monitor"


@pytest.mark.soak(minutes=4)
@pytest.mark.root(namespaces=True)
@pytest.mark.requires("haproxy")
@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_layout_survives_the_loss_of_each_region(program, folder, held, layout):
    production = Production(program, folder, held, layout)
    production.run_scheduled_drill()
    losses = losses_of(production)
    for loss in losses:
        production.survive(loss)
    time.sleep(STEADY_S)
    production.monitor.stop()
    check_reports(production, losses)

    for writer in production.orders, production.leases:
        writer.stop()
    production.operator.follow(
        "nothing is left to do",
        lambda status: status.says("Healthy."),
        lambda step: OVERLOAD not in step.advice,
    )
    for table in ORDERS, LEASES:
        production.cluster.run("verify", table)
    assert production.orders.missing() == production.leases.missing() == []
