"""`meridian monitor` behind HAProxy, which moves the traffic to another region without failing a request.

The regions are a mock of another store, or Meridian's nodes. Everything listens on loopback, and every key is
a dummy.
"""

import contextlib
import json
import os
import signal
import socket
import subprocess
import time
import urllib.request

import pytest

from support.drills.deployment import small_playground
from support.drills.other_store import REGIONS, OtherStore
from support.haproxy import Backend, HAProxy
from support.meridian import free_ports, until

pytestmark = pytest.mark.requires("haproxy")

HOME, AWAY = REGIONS
TOKEN = "dummy-token"
RATE = 10
PROFILE = f"""[watcher]
aws_access_key_id = dummy
aws_secret_access_key = dummy
aws_session_token = {TOKEN}
"""


class Monitor:
    """A monitor that signs with the profile `watcher`, and that `held` kills."""

    def __init__(self, program, folder, held, *flags):
        self.reports = folder / "outages"
        self.address = f"127.0.0.1:{free_ports(1)[0]}"
        self.log_file = folder / "monitor.log"
        (folder / "credentials").write_text(PROFILE)
        variables = {name: value for name, value in os.environ.items() if "AWS_" not in name}
        variables["AWS_SHARED_CREDENTIALS_FILE"] = str(folder / "credentials")
        variables["AWS_CONFIG_FILE"] = str(folder / "no-config")
        variables["AWS_EC2_METADATA_DISABLED"] = "true"
        command = [program, "monitor", "--profile", "watcher", "--report", self.reports, "--rate", RATE]
        command += ["--window", "2s", "--p99-limit", "5s", "--listen", self.address, *flags]
        with open(self.log_file, "w") as log:
            self.process = subprocess.Popen(list(map(str, command)), env=variables, stdout=log, stderr=log)
        held.callback(self.process.wait)
        held.callback(self.process.kill)

    def log(self):
        return self.log_file.read_text()

    def wait_for(self, text):
        def is_logged():
            assert self.process.poll() is None, self.log()
            return text in self.log()

        until(f"the monitor prints {text!r}", is_logged, 120)

    def outages(self):
        return [json.loads(file.read_text()) for file in sorted(self.reports.glob("outage-*/report.json"))]

    def stranding(self):
        """The reports with missing writes. A busy machine causes others too."""
        return [report for report in self.outages() if report["trials"][0]["rpo_writes"]]

    def stop(self, status):
        """Checks the exit status. It is 1 instead if a busy machine has just begun another outage."""
        self.wait_until_recovered()
        earlier = len(self.outages())
        self.process.terminate()
        self.process.wait(120)
        print(self.log())
        is_open = any(report["trials"][0]["rto_ms"] is None for report in self.outages()[earlier:])
        assert self.process.returncode == (1 if is_open else status)

    def wait_until_recovered(self):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def is_recovered():
            with opener.open(f"http://{self.address}/metrics", timeout=30) as response:
                return "\nmeridian_monitor_outage_open 0" in response.read().decode()

        until("no outage is open", is_recovered, 120)


def balancer_of(folder, urls, mode="http"):
    backends = [Backend(region, urls[region], is_backup=region != HOME) for region in REGIONS]
    balancer = HAProxy(folder, backends)
    balancer.configuration = balancer.configuration.replace("mode http", f"mode {mode}")
    return balancer


def endpoint_flags(urls):
    return [f"--endpoint={region}={url}" for region, url in urls.items()]


def move_traffic(balancer):
    balancer.command(f"set server meridian/{HOME} state drain")


@contextlib.contextmanager
def other_store(folder, checks_region, mode="http"):
    with OtherStore(TOKEN, checks_region) as store, balancer_of(folder, store.urls, mode) as balancer:
        yield store, balancer, ["--via", balancer.url, *endpoint_flags(store.urls)]


def wait_for_writes(store, seconds):
    enough = store.operations["PutItem"] + seconds * RATE
    until("the monitor writes", lambda: store.operations["PutItem"] >= enough)


@pytest.mark.soak(minutes=1)
@pytest.mark.parametrize("checks_region", [True, False])
def test_a_silent_move_reports_the_missing_writes(program, folder, held, checks_region):
    store, balancer, flags = held.enter_context(other_store(folder, checks_region))
    store.throttled.update(Scan=1, CreateTable=2, UpdateTable=2, BatchWriteItem=2)
    monitor = Monitor(program, folder, held, *flags, "--rpo-max", "2s")
    monitor.wait_for("monitor ready")
    wait_for_writes(store, 2)
    store.is_replicating = False
    stalled = time.monotonic()
    wait_for_writes(store, 5)
    move_traffic(balancer)
    stalled_ms = 1000 * (time.monotonic() - stalled)
    (report,) = until("the missing writes are reported", monitor.stranding)
    (trial,) = report["trials"]
    stranded = [item for region, item in store.backlog if region == AWAY and "v" in item]
    assert (trial["rpo_writes"], trial["region"], trial["failed"]) == (len(stranded), HOME, 0)
    assert abs(trial["rpo_ms"] - stalled_ms) < 1000
    assert (report["verdict"], report["figures"]["rpo_ms"]["kind"]) == ("objective_missed", "measured")
    monitor.wait_for(f"moved from {HOME} to {AWAY}")
    store.resume_replication()
    monitor.wait_for("all were recovered")
    monitor.stop(status=3)
    assert store.items == {HOME: {}, AWAY: {}}
    assert not {"ListTables", "ProbeTable"} & set(store.operations)
    assert store.other_requests == {"/health/region"}, "only HAProxy may check health"


@pytest.mark.soak(minutes=1)
@pytest.mark.parametrize("mode", ["http", "tcp"])
@pytest.mark.parametrize("checks_region", [True, False])
def test_a_move_without_missing_writes_is_noticed(program, folder, held, checks_region, mode):
    """In TCP mode, as with DNS, only new connections reach the new region."""
    store, balancer, flags = held.enter_context(other_store(folder, checks_region, mode))
    store.active_from = dict.fromkeys(REGIONS, 0)
    monitor = Monitor(program, folder, held, *flags, "--rpo-max", "0")
    monitor.wait_for("monitor ready")
    wait_for_writes(store, 2)
    move_traffic(balancer)
    monitor.wait_for(f"moved from {HOME} to {AWAY}")
    until("the old region has no connection", lambda: balancer.servers()[HOME]["scur"] == "0")
    monitor.stop(status=0)
    assert "moves: 1" in monitor.log()
    assert not {"CreateTable", "UpdateTable"} & set(store.operations)


@pytest.mark.soak(minutes=1)
def test_an_rpo_that_cannot_be_read_is_unknown(program, folder, held):
    store, _, flags = held.enter_context(other_store(folder, checks_region=True))
    monitor = Monitor(program, folder, held, *flags, "--rpo-max", "1h")
    monitor.wait_for("monitor ready")
    wait_for_writes(store, 2)
    store.throttled.update(BatchGetItem=10**9, PutItem=RATE)
    monitor.wait_for("Whether acknowledged writes are missing is unknown")
    monitor.stop(status=3)
    report = next(one for one in monitor.outages() if one["figures"]["rpo_ms"]["kind"] == "unknown")
    assert report["trials"][0]["rpo_ms"] is None
    assert any("ThrottlingException" in warning for warning in report["warnings"])


@pytest.mark.soak(minutes=1)
def test_a_run_without_evidence_says_so(program, folder, held):
    store, _, flags = held.enter_context(other_store(folder, checks_region=True))
    store.active_from = dict.fromkeys(REGIONS, 0)
    monitor = Monitor(program, folder, held, *flags)
    wait_for_writes(store, 1)
    monitor.process.send_signal(signal.SIGSTOP)
    time.sleep(3)
    monitor.process.send_signal(signal.SIGCONT)
    monitor.wait_for("measured nothing in that time")
    monitor.stop(status=0)

    # The run is too short for its failures to be an outage.
    store.throttled.update(PutItem=10**9)
    monitor = Monitor(program, folder, held, *flags, "--for", "0")
    assert monitor.process.wait(60) == 1, monitor.log()
    assert "no write was acknowledged" in monitor.log()


@pytest.mark.soak(minutes=1)
def test_a_rejected_key_is_read_again(program, folder, held):
    store, _, flags = held.enter_context(other_store(folder, checks_region=True))
    store.active_from = dict.fromkeys(REGIONS, 0)
    monitor = Monitor(program, folder, held, *flags)
    wait_for_writes(store, 1)
    (folder / "credentials").write_text(PROFILE.replace(TOKEN, "next-token"))
    store.token = "next-token"
    wait_for_writes(store, 4)
    monitor.stop(status=0)
    assert store.items == {HOME: {}, AWAY: {}}, "only the new key can delete the items"


@pytest.mark.soak(minutes=1)
def test_endpoints_that_would_hide_missing_writes_are_refused(program, folder, held):
    store, balancer, _ = held.enter_context(other_store(folder, checks_region=False))
    store.active_from = dict.fromkeys(REGIONS, 0)
    # Its port refuses connections.
    unused = held.enter_context(socket.socket())
    unused.bind(("127.0.0.1", 0))

    def error(urls):
        monitor = Monitor(program, folder, held, "--via", balancer.url, *endpoint_flags(urls), "--for", "1s")
        assert monitor.process.wait(60) == 1, monitor.log()
        return monitor.log()

    assert f"add --endpoint {AWAY}=URL" in error({HOME: store.urls[HOME]})
    assert f"{AWAY} leads to region {HOME}" in error({HOME: store.urls[HOME], AWAY: balancer.url})
    assert "no region responds" in error({HOME: f"http://127.0.0.1:{unused.getsockname()[1]}"})
    assert not store.operations["PutItem"]


@pytest.mark.soak(minutes=1)
def test_a_load_balancer_of_another_store_is_refused(program, folder, held):
    store = held.enter_context(OtherStore(TOKEN, False))
    staging = held.enter_context(OtherStore(TOKEN, False))
    store.active_from = staging.active_from = dict.fromkeys(REGIONS, 0)
    flags = ["--via", staging.urls[HOME], *endpoint_flags(store.urls), "--for", "1s"]
    monitor = Monitor(program, folder, held, *flags)
    assert monitor.process.wait(60) == 1, monitor.log()
    assert "leads to another store" in monitor.log()
    assert staging.items == {HOME: {}, AWAY: {}}


@pytest.mark.soak(minutes=1)
def test_the_load_balancer_may_have_a_certificate_of_another_authority(program, folder, held, monkeypatch):
    for name in "cluster", "company":
        for words in ["ca", name], ["node", "1", "--host", "127.0.0.1"]:
            subprocess.run([program, "cert", *words, "--dir", folder / name], check=True, capture_output=True)
    bundle = folder / "balancer.pem"
    bundle.write_text("".join((folder / f"company/node-1.{it}").read_text() for it in ("crt", "key")))
    store = held.enter_context(OtherStore(TOKEN, False))
    store.active_from = dict.fromkeys(REGIONS, 0)
    balancer = balancer_of(folder, store.urls)
    listener = f"bind 127.0.0.1:{balancer.port}"
    balancer.configuration = balancer.configuration.replace(listener, f"{listener} ssl crt {bundle}")
    held.enter_context(balancer)
    flags = ["--via", balancer.url.replace("http:", "https:"), *endpoint_flags(store.urls), "--for", "1s"]
    flags += ["--ca", folder / "cluster/ca.crt"]

    monitor = Monitor(program, folder, held, *flags)
    assert monitor.process.wait(60) == 1, monitor.log()
    assert not store.operations["PutItem"]
    monkeypatch.setenv("SSL_CERT_FILE", str(folder / "company/ca.crt"))
    Monitor(program, folder, held, *flags).wait_for("monitor ready")


@pytest.mark.soak(minutes=1)
def test_a_wrong_setup_is_refused(program, folder, held):
    store, balancer, flags = held.enter_context(other_store(folder, checks_region=True))

    def error(*flags):
        monitor = Monitor(program, folder, held, *flags)
        assert monitor.process.wait(60) == 1, monitor.log()
        return monitor.log()

    assert "InvalidSignatureException" in error("--via", balancer.url, f"--endpoint=x={store.urls[HOME]}")
    assert "needs Meridian's admin API" in error(*flags, "--consistency", "bounded")
    assert "omit --cluster" in error(*flags, "--cluster", folder / "cluster.json")
    store.active_from = {HOME: 0}
    store.items[HOME]["order-1"] = {"pk": {"S": "order-1"}}
    assert "contains items that no monitor wrote" in error(*flags)
    assert set(store.operations) == {"Scan"}


@pytest.mark.soak(minutes=1)
@pytest.mark.parametrize("has_cluster_file", [True, False])
def test_a_silent_move_between_nodes(program, folder, held, has_cluster_file, stalled_s=4):
    layout = ["--regions", ",".join(REGIONS), "--witness", "witness"]
    cluster = held.enter_context(small_playground(program, folder, 1, *layout))
    urls = {region: cluster.nodes(region)[0]["endpoint"] for region in REGIONS}
    balancer = held.enter_context(balancer_of(folder, urls))
    target = cluster.options if has_cluster_file else endpoint_flags(urls)
    monitor = Monitor(program, folder, held, "--via", balancer.url, *target, "--rpo-max", "2s")
    monitor.wait_for("monitor ready")
    table = cluster.client(urls[HOME]).call("DescribeTable", {"TableName": "meridian-monitor"})["Table"]
    assert {HOME} | {replica["RegionName"] for replica in table["Replicas"]} == set(REGIONS)
    before = time.monotonic()
    cluster.admin("fault", "start", "pause-replication", "--region", HOME, "--for", "5m")
    time.sleep(stalled_s)
    move_traffic(balancer)
    stalled_ms_max = 1000 * (time.monotonic() - before)
    (report,) = until("the missing writes are reported", monitor.stranding)
    (trial,) = report["trials"]
    assert 1000 * (stalled_s - 1) < trial["rpo_ms"] < stalled_ms_max + 1000
    assert (trial["region"], report["verdict"]) == (HOME, "objective_missed")
    monitor.wait_for(f"moved from {HOME} to {AWAY}")
    cluster.admin("fault", "stop")
    monitor.wait_for("all were recovered")
    monitor.stop(status=3)
