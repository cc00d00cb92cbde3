"""The console's response times, and what it costs a cluster and `dev`."""

import concurrent.futures
import http.server
import json
import os
import signal
import statistics
import threading
import time

import pytest

from support.console import Visitor, playground, started
from support.meridian import Running, call, create_table, put, resident_mb, until

MUSIC = {"table": "music"}
PAGES = {
    "/": {},
    "/nodes": {},
    "/requests": {},
    "/tables": {},
    "/table": MUSIC,
    "/items": MUSIC,
    "/item": MUSIC | {"key": json.dumps({"id": {"S": "a"}})},
    "/replication": {},
    "/backups": {},
    "/drills": {},
}


@pytest.mark.soak
def test_the_cluster_is_polled_only_while_a_page_is_viewed(program, folder, quiet_seconds=7):
    """The router's admin URL is that of a server of this test, which notes each poll."""
    polls = []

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
                time.sleep(quiet_seconds)
                assert not polls
                for _ in range(2):
                    polls.clear()
                    until("polling has begun", lambda: Visitor(console.url).get("/") and polls)
                    until("polling has ended", lambda: time.monotonic() - polls[-1] > quiet_seconds)
            server.shutdown()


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
