"""Measures what a put costs in a table with three regions, a global index and point-in-time recovery, on the
secured cluster of `support/global_cluster.py`. The programs take turns, and the tables show the medians.

Each program takes about 100 s for each size and round. Use release builds on an otherwise idle machine. The
saturated phase requires `wrk`. The exit status is 1 if a request fails at a steady rate.

The median lags are those that a polling client sees. The mean lags come from the nodes' histograms, which
record the oldest change of each batch, and are too coarse for a median.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import os
import pathlib
import random
import shutil
import signal
import statistics
import sys
import tempfile
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))

from support import figure_tables, usage
from support.global_cluster import REGIONS, GlobalCluster, put_body
from support.meridian import Failed
from support.servers import NODES

PHASES = ("300", "30", "idle", "single", "lags", "saturated")
# This phase runs only on request. It measures the table of `docs/operations/sizing.md`.
SIZING = "sizing"
SIZING_RATES = {"PutItem": (30, 300, 1000), "GetItem": (300, 3000)}
LAG_RATES = (30, 300)
# The longest period of background work, such as storing a cursor. A shorter measurement would miss some.
PERIOD_S = 10
LAGS = {"replication": "replication lag", "index": "index lag", "archive": "recovery lag"}


class Run:
    """One program's cluster in one round. Each phase returns its figures by name."""

    def __init__(self, cluster, period_s):
        self.cluster, self.period_s, self.failed_requests = cluster, period_s, 0
        self.settle_s = max(1, period_s // 5)
        time.sleep(self.settle_s)
        _, self.empty = self.measure(lambda: time.sleep(2 * self.settle_s))
        cluster.create_table()
        # This wakes the partitions, and shows the router their leaders.
        cluster.steady_load(150, 2 * self.settle_s)()

    def counts(self):
        counts = collections.Counter(entries=sum(self.cluster.log_indexes().values()))
        for node in self.cluster.nodes:
            samples = node.samples()
            counts["messages"] += usage.sent(samples)["messages"]
            for name, _, value in samples:
                counts[name] += value if name.endswith(("_seconds_sum", "_seconds_count")) else 0
        counts["syncs"] = counts["log_sync_seconds_count"]
        return counts

    def measure(self, work):
        """The result of `work`, and the growth of the counts. The CPU time excludes reading them."""
        before = self.counts()
        before.update(cpu_ms=cpu_ms(self.cluster.servers), seconds=time.monotonic())
        result = work()
        after = collections.Counter(cpu_ms=cpu_ms(self.cluster.servers), seconds=time.monotonic())
        after.update(self.counts())
        return result, after - before

    def steady(self, rate):
        self.cluster.steady_load(rate, self.settle_s)()
        latencies_s, grown = self.measure(self.cluster.steady_load(rate, self.period_s))
        self.failed_requests += rate * self.period_s - len(latencies_s)
        percentiles = statistics.quantiles(latencies_s, n=100)
        latency = {"latency, p50, ms": 1000 * percentiles[49], "latency, p99, ms": 1000 * percentiles[98]}
        return per_put(grown, len(latencies_s)) | latency

    def idle(self):
        """The partitions stay awake for a minute after their last request."""
        self.cluster.steady_load(300, self.settle_s)()
        time.sleep(self.period_s + 1)
        _, grown = self.measure(lambda: time.sleep(self.period_s))
        rate = lambda counts, name: counts[name] / counts["seconds"]
        names = {"cpu_ms": "CPU ms", "entries": "entries", "messages": "messages"}
        table = {
            f"the table's {it}/s": rate(grown, name) - rate(self.empty, name) for name, it in names.items()
        }
        return table | {"CPU ms/s without a table": rate(self.empty, "cpu_ms")}

    def single(self):
        latencies_ms, end = [], time.monotonic() + self.settle_s
        while (sent := time.monotonic()) < end:
            self.cluster.client.call("PutItem", put_body())
            latencies_ms.append(1000 * (time.monotonic() - sent))
        return {"latency, p50, ms": statistics.median(latencies_ms)}

    def lags(self):
        """The polling costs CPU time, so it has a phase of its own."""
        cluster, lags_s = self.cluster, collections.defaultdict(list)
        home, other, _ = cluster.region_clients
        probes = {
            "replication": lambda: cluster.visibility_lag_s("GetItem", other),
            "index": lambda: cluster.visibility_lag_s("Query", home),
            "archive": cluster.recovery_lag_s,
        }
        for rate in LAG_RATES:
            with concurrent.futures.ThreadPoolExecutor() as pool:
                load = pool.submit(cluster.steady_load(rate, self.period_s))
                time.sleep(self.period_s / 10)
                while not load.done():
                    for name, probe in probes.items():
                        # Without a random pause, the probes would keep step with the ticks of the nodes.
                        time.sleep(random.uniform(0, 0.06))
                        try:
                            if (lag_s := probe()) is not None:
                                lags_s[f"median {LAGS[name]} at {rate} puts/s, ms"].append(lag_s)
                        except (Failed, OSError) as error:
                            print(f"a probe of the {LAGS[name]} failed: {error}", file=sys.stderr)
                self.failed_requests += rate * self.period_s - len(load.result())
        return {name: 1000 * statistics.median(values) for name, values in lags_s.items()}

    def saturated(self):
        self.cluster.saturate(self.settle_s)
        seconds = 3 * self.settle_s
        puts, grown = self.measure(lambda: self.cluster.saturate(seconds))
        return {"puts/s": puts / seconds} | per_put(grown, max(1, puts))

    def sizing(self):
        """The CPU time of the region that receives the requests, and of the router."""
        servers = {"region": self.cluster.servers[:NODES], "router": self.cluster.servers[-1:]}
        figures = {}
        for operation, rates in SIZING_RATES.items():
            for rate in rates:
                self.cluster.steady_load(rate, self.settle_s, operation)()
                load = self.cluster.steady_load(rate, self.period_s, operation)
                before = {name: cpu_ms(group) for name, group in servers.items()}
                served = len(load())
                self.failed_requests += rate * self.period_s - served
                for name, group in servers.items():
                    title = f"CPU ms of the {name} per {operation} at {rate}/s"
                    figures[title] = (cpu_ms(group) - before[name]) / served
        return figures

    def phase(self, name):
        """The title of a phase, and its figures."""
        if name.isdigit():
            return f"{name} puts/s", self.steady(int(name))
        return {"single": "one client"}.get(name, name), getattr(self, name)()


def cpu_ms(servers):
    return 1000 * sum(usage.precise_cpu_seconds(server.process.pid) for server in servers)


def per_put(grown, puts):
    """The costs include the idle work."""
    figures = {"CPU ms per put": grown["cpu_ms"] / puts}
    figures |= {f"{name} per put": grown[name] / puts for name in ("entries", "messages", "syncs")}
    for name, title in LAGS.items():
        if count := grown[f"{name}_lag_seconds_count"]:
            figures[f"mean {title}, ms"] = 1000 * grown[f"{name}_lag_seconds_sum"] / count
    return figures


def print_table(partitions, programs, samples):
    """A cell of a later program also shows its ratio to the first."""

    def cell(values, first):
        if not values:
            return "–"
        text = figure_tables.median_and_span(values, 0 if max(values) >= 100 else 2)
        if values is first or not first or statistics.median(first) <= 0:
            return text
        return f"{text}, × {statistics.median(values) / statistics.median(first):.2f}"

    rows = [[name, *(cell(values, columns[0]) for values in columns)] for name, columns in samples.items()]
    print(f"\n{figure_tables.table([f'{partitions} partitions', *programs], rows)}", flush=True)


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("programs", nargs="+", metavar="PROGRAM", help="a meridian binary")
    parser.add_argument("--partitions", type=int, action="append", help="can be repeated (default: 4 and 64)")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--only", action="append", choices=[*PHASES, SIZING], help="a phase; can be repeated")
    parser.add_argument("--quick", action="store_true", help="only check that each phase runs")
    arguments = parser.parse_args()
    for program in arguments.programs:
        if not (os.path.isfile(program) and os.access(program, os.X_OK)):
            parser.error(f"{program} is not an executable file")
    if "saturated" in (arguments.only or PHASES) and not shutil.which("wrk"):
        parser.error("the saturated phase requires wrk; install it, or select other phases with --only")
    return arguments


def main():
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # As in the playground, the nodes divide the cores among them.
    workers = max(1, len(os.sched_getaffinity(0)) // (NODES * len(REGIONS)))
    os.environ.setdefault("TOKIO_WORKER_THREADS", str(workers))
    programs, failed_requests = arguments.programs, 0
    phases = [name for name in (*PHASES, SIZING) if name in (arguments.only or PHASES)]
    for partitions in arguments.partitions or (4, 64):
        samples = collections.defaultdict(lambda: [[] for _ in programs])
        for number in range(1, 2 if arguments.quick else arguments.rounds + 1):
            for column, program in enumerate(programs):
                with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as held:
                    cluster = GlobalCluster(os.path.realpath(program), pathlib.Path(folder), held, partitions)
                    run = Run(cluster, 1 if arguments.quick else PERIOD_S)
                    for title, figures in map(run.phase, phases):
                        shown = "; ".join(f"{name}: {value:.2f}" for name, value in figures.items())
                        print(
                            f"{partitions} partitions, round {number}, {program}, {title}: {shown}",
                            file=sys.stderr,
                        )
                        for name, value in figures.items():
                            samples[f"{title}: {name}"][column].append(value)
                    failed_requests += run.failed_requests
        print_table(partitions, programs, samples)
    if failed_requests:
        sys.exit(f"{failed_requests} requests failed at a steady rate, so the figures are not valid")


if __name__ == "__main__":
    main()
