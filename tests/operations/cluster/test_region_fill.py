"""`admin region add --tables` while some of the source nodes are stale, failing or down."""

import contextlib
import http.server
import json
import subprocess
import threading

import pytest

from support.meridian import free_ports

STALE = {"region": "new", "tables": [], "problem": "node 1 cannot reach a quorum"}
FILLED = {"region": "new", "tables": [{"name": "music", "replica": "Active", "problem": None}]}
EAST = {"name": "east", "state": "Active", "epoch": 1, "since_ms": 0, "silent_to": []}
OTHER_RESPONSES = {
    "/admin/region/new/add": {"region": "new", "state": "Active", "nodes": [9]},
    "/admin/regions": {"own": "east", "votes_settled": True, "regions": [EAST]},
}


@pytest.fixture
def node():
    """Starts an admin listener with a fixed response to fill requests, and returns its URL."""

    def start(fill, status=200):
        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                self.rfile.read(int(self.headers.get("content-length", 0)))
                is_fill = self.path.endswith("/fill")
                self.send_response(status if is_fill else 200)
                self.end_headers()
                self.wfile.write(json.dumps(fill if is_fill else OTHER_RESPONSES[self.path]).encode())

            def do_GET(self):
                self.do_POST()

        server = held.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        held.callback(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"

    with contextlib.ExitStack() as held:
        yield start


def add_region(program, folder, **urls):
    ids = iter(range(1, 100))
    regions = [
        {
            "name": name,
            "endpoints": own,
            "nodes": [{"id": next(ids), "endpoint": url, "admin": url} for url in own],
        }
        for name, own in urls.items()
    ]
    file = folder / "cluster.json"
    file.write_text(json.dumps({"router": regions[0]["endpoints"][0], "regions": regions}))
    words = [program, "admin", "region", "add", "new", "--tables=all", "--cluster", file, "--output=json"]
    done = subprocess.run(words, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done
    assert json.loads(done.stdout)["tables"] == FILLED["tables"]
    return done.stderr


@pytest.mark.ci
def test_a_stale_node_is_skipped(program, folder, node):
    add_region(program, folder, east=[node(STALE), node({}, status=503), node(FILLED)])


@pytest.mark.ci
def test_an_unreachable_region_is_reported(program, folder, node):
    (closed,) = free_ports(1)
    warnings = add_region(program, folder, east=[node(FILLED)], west=[f"http://127.0.0.1:{closed}"])
    assert "west is unreachable" in warnings
