"""The cluster measures an outage with no tool running, and the report keeps it after later drills."""

import itertools
import json
import subprocess
import threading
import time

import pytest

from support.meridian import Failed, call, free_ports, until
from support.servers import NODES, TABLE, Cluster, Server, all_items

LIGHT = ["--trials=1", "--rate=10", "--clients=4", "--warmup=3s", "--window=3s", "--p99-limit=5s"]
PAUSE_S = 0.05
# The cluster ends an outage that no router has confirmed for this long.
EXPIRY_S = 90


class Application(threading.Thread):
    """Writes distinct keys one at a time, and switches to the next router when its own does not respond."""

    def __init__(self, endpoints):
        super().__init__(daemon=True)
        self.endpoints, self.over = endpoints, threading.Event()
        # The time of each acknowledged key, and the keys whose outcome is unknown.
        self.acknowledged, self.unknown = {}, set()

    def run(self):
        for number in itertools.count():
            if self.over.wait(PAUSE_S):
                return
            key = f"key-{number}"
            try:
                call(self.endpoints[0], "PutItem", {"TableName": TABLE, "Item": {"id": {"S": key}}})
                self.acknowledged[key] = time.monotonic()
            except Failed:
                self.unknown.add(key)
            except OSError:
                self.unknown.add(key)
                self.endpoints = self.endpoints[1:] or self.endpoints

    def go_on(self, writes):
        enough = len(self.acknowledged) + writes
        until("writes go on", lambda: len(self.acknowledged) >= enough)

    def longest_gap_ms(self, since):
        """The longest time without a success that ended after `since`."""
        times = list(self.acknowledged.values())
        return 1000 * max(after - before for before, after in itertools.pairwise(times) if after > since)


def start_second_router(program, folder, held):
    """Starts a router with the settings of the cluster's own, and returns its URL."""
    listen, admin = (f"127.0.0.1:{port}" for port in free_ports(2))
    lines = (folder / "router.toml").read_text().splitlines()
    own = [f'listen = "{listen}"', f'listen_admin = "{admin}"']
    settings = "\n".join(own + [line for line in lines if not line.startswith("listen")])
    router = Server("router", f"{folder}/router-2", settings, f"http://{admin}")
    held.callback(router.stop)
    router.start(program)
    until("the second router is ready", router.is_ready)
    return f"http://{listen}"


def outages(program, cluster, folder):
    output = folder / "period"
    output.mkdir(exist_ok=True)
    subprocess.run([program, "report", *cluster.tools], cwd=output, capture_output=True)
    return json.loads(next(output.rglob("report.json")).read_text())["outages"]


@pytest.mark.soak(minutes=3)
@pytest.mark.parametrize("loses_router", [True, False])
def test_the_report_has_an_outage_once_with_its_figures(program, folder, held, loses_router):
    cluster = Cluster.start(program, folder, held, regions=("r", "s"), node_settings="allow_faults = true")
    router = cluster.servers[-1]
    layout = json.loads((folder / "cluster.json").read_text())
    (folder / "cluster.json").write_text(json.dumps(layout | {"router_admin": router.admin}))
    survivor = layout["regions"][1]["endpoints"][0]
    application = Application([cluster.endpoint, start_second_router(program, folder, held)])
    held.callback(application.over.set)
    application.start()
    application.go_on(100)

    cluster.admin(program, "fault", "start", "pause-replication", "--region", "r", "--for", "4s")
    application.go_on(10)
    victims = cluster.servers[:NODES] + ([router] if loses_router else [])
    killed = time.monotonic()
    for server in victims:
        server.process.kill()
    for server in victims:
        server.process.wait()
    application.go_on(200)
    rto_ms = application.longest_gap_ms(since=killed)
    stranded = set(application.acknowledged) - all_items(survivor)
    assert stranded

    for server in victims:
        server.start(program)
    for server in victims:
        until(f"{server.path} is ready", server.is_ready)
    cluster.admin(program, "region", "failback", "r")
    application.go_on(100)
    application.over.set()
    for _ in range(2):
        places = ["--report", f"{folder}/drill", "--state-dir", f"{folder}/journals"]
        command = [program, "drill", "evacuate", *cluster.tools, *LIGHT, *places]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, text=True, capture_output=True)
        assert json.loads((folder / "drill/report.json").read_text())["trials"], done

    (outage,) = outages(program, cluster, folder)
    print(f"the application saw {rto_ms:.0f} ms and {len(stranded)} stranded writes: {outage}")
    assert (outage["region"], outage["drill"], outage["incomplete_reason"]) == ("r", None, None)
    assert outage["began_ms"] < outage["failback_began_ms"] <= outage["returned_ms"]
    (table,) = outage["tables"]
    assert table["stranded"]["kind"] == table["rpo_ms"]["kind"] == "measured"
    assert len(stranded) <= table["stranded"]["value"] <= len(stranded) + len(application.unknown)
    if loses_router:
        assert table["rto_ms"]["kind"] == "at_most"
        assert rto_ms <= table["rto_ms"]["value"] <= rto_ms + 2000
    else:
        assert table["rto_ms"]["kind"] == "measured"
        assert abs(table["rto_ms"]["value"] - rto_ms) <= max(250, 0.15 * rto_ms)


@pytest.mark.soak(minutes=4)
def test_an_outage_ends_only_when_its_router_has_vanished(program, folder, held):
    cluster = Cluster.start(program, folder, held, regions=("r", "s"))
    application = Application([cluster.endpoint])
    held.callback(application.over.set)
    application.start()
    application.go_on(20)
    victims = cluster.servers[:NODES]
    for server in victims:
        server.process.kill()
        server.process.wait()
    application.go_on(100)
    application.over.set()
    for server in victims:
        server.start(program)

    def returns():
        time.sleep(2)
        return [outage["returned_ms"] for outage in outages(program, cluster, folder)]

    time.sleep(EXPIRY_S + 10)
    assert returns() == [None]
    cluster.servers[-1].stop()
    until("the outage ends", lambda: any(returns()), 2 * EXPIRY_S)
    assert len(returns()) == 1
