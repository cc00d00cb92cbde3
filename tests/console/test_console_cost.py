"""The console's response times, and what it costs a cluster and `dev`."""

import concurrent.futures
import http.server
import json
import os
import re
import signal
import statistics
import threading
import time

import pytest

from support.console import BACKGROUND_INTERVAL_S, Visitor, playground, segments, started
from support.meridian import Running, call, cpu_seconds, create_table, get, insist, put, resident_mb, until
from support.meridian import playground as bare_playground

MUSIC = {"table": "music"}
PAGES = {
    "/": {},
    "/nodes": {},
    "/node": {"id": "1", "span": "24h"},
    "/events": {},
    "/requests": {},
    "/tables": {},
    "/table": MUSIC,
    "/table/history": MUSIC,
    "/items": MUSIC,
    "/item": MUSIC | {"key": json.dumps({"id": {"S": "a"}})},
    "/replication": {},
    "/backups": {},
    "/drills": {},
}


@pytest.mark.soak(minutes=2)
def test_the_cluster_is_polled_rarely_unless_a_page_is_viewed(program, folder):
    """The router's admin URL is that of a server of this test, which notes each poll."""
    polls = []

    def is_slow():
        return polls[-1] - polls[-2] > BACKGROUND_INTERVAL_S / 2

    class Recorder(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            polls.append(time.monotonic())
            self.send_error(503)

    with playground(program, folder, regions=1) as cluster:
        with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Recorder) as server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            file = folder / "cluster.json"
            file.write_text(
                json.dumps(cluster.cluster | {"router_admin": f"http://127.0.0.1:{server.server_port}"})
            )
            with started(program, folder, "console", "--cluster", file) as console:
                for _ in range(2):
                    polls.clear()
                    until("it polls without a page", lambda: len(polls) > 1 and is_slow(), 120)
                    polls.clear()
                    until(
                        "it polls often",
                        lambda: Visitor(console.url).get("/") and len(polls) > 1 and not is_slow(),
                    )
            server.shutdown()


def gauge(admin, name):
    return float(re.search(rf"^{name} (\S+)$", get(f"{admin}/metrics"), re.M)[1])


@pytest.mark.soak(minutes=3)
def test_the_recording_wakes_no_partition(program, folder):
    with playground(program, folder, regions=2) as cluster:
        cluster.create_global_table("music")
        put(cluster.endpoint(), "music", "a")
        admins = [node["admin"] for region in cluster.cluster["regions"] for node in region["nodes"]]

        def all_sleep():
            return all(
                0 < gauge(one, "meridian_partitions_asleep") == gauge(one, "meridian_partitions")
                for one in admins
            )

        until("all partitions sleep", all_sleep, 300)
        for _ in range(3 * BACKGROUND_INTERVAL_S):
            time.sleep(1)
            assert all_sleep()
        assert segments(Visitor(cluster.url).get("/table/history", **MUSIC).body, "Throughput") > 0


@pytest.mark.soak(minutes=10)
def test_the_history_of_many_busy_tables_is_bounded(program, folder, tables=2500, seconds=120):
    """A table's series have their full size from the first sample. Also prints what the process uses."""
    shape = ["--no-console", "--regions", "us-east-1", "--nodes-per-region", 1, "--partitions", 1]
    with bare_playground(program, folder / "data", *shape) as cluster:
        endpoint = json.loads(cluster.line)["regions"][0]["endpoints"][0]
        names = [f"table-{number:04}" for number in range(tables)]
        flags = ["--cluster", folder / "data/cluster.json"]
        with started(program, folder, "console", *flags) as console:
            pid, visitor = console.process.pid, Visitor(console.url)
            empty_mb = resident_mb(pid)
            with concurrent.futures.ThreadPoolExecutor(8) as pool:
                list(pool.map(lambda name: create_table(endpoint, name), names))
                began, cpu_before = time.monotonic(), cpu_seconds(pid)
                while time.monotonic() - began < seconds:
                    list(pool.map(lambda name: put(endpoint, name, "a", 60, ask=insist), names))
            cpu_percent = 100 * (cpu_seconds(pid) - cpu_before) / (time.monotonic() - began)
            busy_mb = resident_mb(pid)
            pattern = rf"covers {tables:,} tables and uses ([\d.]+) (kB|MB)"
            size = until(
                "all tables are recorded", lambda: re.search(pattern, visitor.get("/events").text), 300
            )
            history_mb = float(size[1]) / {"kB": 1000, "MB": 1}[size[2]]
            print(f"\nhistory of {tables} tables: {history_mb:.1f} MB")
            print(f"console: {empty_mb:.0f} MB at the start, {busy_mb:.0f} MB at the end")
            print(f"console without a page: {cpu_percent:.1f} % of a core")
            assert history_mb < 50
            assert segments(visitor.get("/table/history", table=names[-1]).body, "Latency") > 0


@pytest.mark.soak(minutes=3)
def test_page_times_with_a_region_down(program, folder, tables=100, nodes=1, rounds=10, outage_seconds=5):
    """Prints the times, and asserts only that every page is served and shows the outage."""
    with playground(program, folder, nodes=nodes) as cluster:
        cluster.create_global_table("music")
        put(cluster.endpoint(), "music", "a")
        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda n: create_table(cluster.endpoint(1), f"table-{n:04}"), range(1, tables)))
        # A stopped process neither responds nor refuses connections, which is the slowest kind of failure.
        stopped = [node["pid"] for node in cluster.cluster["regions"][0]["nodes"]]
        for pid in stopped:
            os.kill(pid, signal.SIGSTOP)
        time.sleep(outage_seconds)
        visitor, times = Visitor(cluster.url), {path: [] for path in PAGES}
        began = time.monotonic()
        visitor.get("/")
        print(f"\nfirst view: {(time.monotonic() - began) * 1000:.0f} ms")
        until("all tables are listed", lambda: f"{tables:,} tables" in visitor.get("/tables").text)
        for _ in range(rounds):
            for path, query in PAGES.items():
                began = time.monotonic()
                response = visitor.get(path, **query)
                times[path].append((time.monotonic() - began) * 1000)
                assert response.status == 200 and "Healthy" not in response.text, path
            time.sleep(1)
        for path, taken in times.items():
            print(f"{path:<14} median {statistics.median(taken):4.0f} ms, slowest {max(taken):4.0f} ms")
        assert "Unreachable" in visitor.get("/nodes").text


@pytest.mark.soak
def test_the_cost_for_dev(program, folder, pairs=3, idle_seconds=10):
    """Prints the time to the first response and the idle memory, with and without the console."""
    results = {"--no-console": [], "--listen-console=127.0.0.1:0": []}
    for number in range(pairs):
        for flag, figures in results.items():
            data = folder / f"{number}{flag}"
            with Running(program, "dev", "--listen", "127.0.0.1:0", "--data-dir", data, flag) as node:
                assert call(node.line.split()[1], "ListTables", {}) == {"TableNames": []}
                first_ms = (time.monotonic() - node.started) * 1000
                time.sleep(idle_seconds)
                figures.append((first_ms, resident_mb(node.process.pid)))
    for flag, figures in results.items():
        first_ms, idle_mb = map(statistics.median, zip(*figures, strict=True))
        print(f"{flag}: first response after {first_ms:.0f} ms, idle {idle_mb:.1f} MB")
