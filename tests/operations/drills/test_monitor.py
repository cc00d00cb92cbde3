"""`meridian monitor` watches a cluster whose preferred region is killed by hand. It must write one report,
with an RTO within 100 ms of the longest time for which an independent client got no response, and show the
outage in its metrics.
"""

import contextlib
import json
import os
import pathlib
import signal
import subprocess
import time
from collections.abc import Callable, Iterator

import pytest

from support.drills.client import Load
from support.drills.deployment import deployed, small_playground
from support.drills.drill import check, read_report
from support.drills.handle import TABLE, Cluster
from support.meridian import free_ports, until

PREFIX = "meridian_monitor_"


class Monitor:
    """A running `meridian monitor`."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.address = cluster, f"127.0.0.1:{free_ports(1)[0]}"
        self.reports, self.log = cluster.folder / "outages", cluster.folder / "monitor.log"
        command = [cluster.program, "monitor", *cluster.options, "--listen", self.address]
        command += ["--report", str(self.reports), "--window", "3s"]
        with open(self.log, "w") as log:
            self.process = subprocess.Popen(command, env=cluster.environment, stdout=log, stderr=log)

    def outages(self) -> set[pathlib.Path]:
        return {file.parent for file in self.reports.glob("*/report.json")}

    def losses_of(self, region: str) -> list[pathlib.Path]:
        """The reports in which the region was silent, oldest first. A busy machine causes others too."""

        def is_loss(folder: pathlib.Path) -> bool:
            warnings = json.loads((folder / "report.json").read_text())["warnings"]
            return any(region in warning for warning in warnings)

        return sorted(filter(is_loss, self.outages()))

    def wait_for(self, what: str, holds: Callable[[dict[str, float]], bool]) -> dict[str, float]:
        """Waits for a condition on the metrics, which are named without their prefix, and returns them."""
        metrics: dict[str, float] = {}

        def is_met() -> bool:
            nonlocal metrics
            check(self.process.poll() is None, f"the monitor exited: {self.log.read_text()}")
            samples = self.cluster.metrics(f"http://{self.address}")
            metrics = {name.removeprefix(PREFIX): value for name, value in samples.items()}
            with contextlib.suppress(KeyError):
                return holds(metrics)
            return False

        try:
            until(what, is_met, 180)
        except AssertionError as error:
            raise AssertionError(f"{error}\nmetrics: {metrics}") from None
        return metrics

    def wait_until_quiet(self) -> dict[str, float]:
        def is_quiet(metrics: dict[str, float]) -> bool:
            regions = [f'{{region="{region}"}}' for region in self.cluster.regions]
            return (
                (metrics["available"], metrics["outage_open"], metrics["stranded_writes"]) == (1, 0, 0)
                and metrics['requests_total{operation="write",outcome="ok"}'] > 0
                and metrics['request_seconds_count{operation="read"}'] > 0
                and all(metrics[f"region_up{region}"] == 1 for region in regions)
                and all(metrics[f"replication_lag_ms{region}"] > 0 for region in regions[1:])
            )

        return self.wait_for("the monitor sees a healthy cluster", is_quiet)


@contextlib.contextmanager
def running_monitor(cluster: Cluster) -> Iterator[Monitor]:
    monitor = Monitor(cluster)
    try:
        yield monitor
        monitor.process.terminate()
        status = monitor.process.wait(120)
        check(status == 0, f"on SIGTERM the monitor exited with {status}: {monitor.log.read_text()}")
    finally:
        monitor.process.kill()
        monitor.process.wait()


def kill_region(cluster: Cluster, monitor: Monitor, tolerance_ms: float) -> pathlib.Path:
    """Compares the monitor's figure with the independent client's, and returns the folder of the report."""
    home = cluster.regions[0]
    pids = [cluster.pid(node["id"]) for node in cluster.nodes(home)]
    with Load(cluster.client(), TABLE) as load:
        load.wait_for_writes(4)
        monitor.wait_until_quiet()
        earlier, killed = set(monitor.losses_of(home)), time.monotonic()
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        monitor.wait_for("the outage is reported", lambda _: set(monitor.losses_of(home)) > earlier)
        metrics = monitor.wait_for("the router serves clients", lambda now: now["available"] == 1)
    gap_ms, outages = load.longest_gap_ms(since=killed), set(monitor.losses_of(home)) - earlier
    check(len(outages) == 1, f"{len(outages)} reports of one outage")
    (folder,) = outages
    (trial,) = read_report(folder)["trials"]
    rto_ms, silence_ms = trial["rto_ms"], trial["measures"]["outage_ms"]
    print(f"no response for {gap_ms:.0f} ms; the monitor: {silence_ms:.0f} ms, and an RTO of {rto_ms:.0f} ms")
    check(abs(rto_ms - gap_ms) <= tolerance_ms, f"the figures differ by more than {tolerance_ms:g} ms")
    check(metrics["outages_total"] > 0, "the metrics do not count the outage")
    check(abs(metrics["last_rto_ms"] - rto_ms) < 1, "the metrics do not have the report's RTO")
    monitor.wait_for(f"{home} is down", lambda now: now[f'region_up{{region="{home}"}}'] == 0)
    return folder


def restore_region(cluster: Cluster) -> None:
    home = cluster.regions[0]
    for node in cluster.nodes(home):
        cluster.shell(cluster.start_node, node["id"])
    for node in cluster.nodes(home):
        cluster.wait_until_ready(node)
    until("the failback succeeds", lambda: cluster.admin("region", "failback", home), 180)
    cluster.healthy_state()


@pytest.mark.soak(minutes=2)
@pytest.mark.root(namespaces=True)
def test_monitor(program, folder, tolerance_ms=100, playground=False):
    with (small_playground if playground else deployed)(program, folder) as cluster:
        cluster.create_table()
        with running_monitor(cluster) as monitor:
            monitor.wait_until_quiet()
            outage = kill_region(cluster, monitor, tolerance_ms)
            restore_region(cluster)
            check(monitor.wait_until_quiet()["lost_writes_total"] == 0, "the monitor counts lost writes")
        report = read_report(outage)
        check(report["verdict"] == "passed", f"after the failback the verdict is {report['verdict']}")
        print(f"{report['trials'][0]['rpo_writes']} stranded writes; {len(monitor.outages())} reports in all")
