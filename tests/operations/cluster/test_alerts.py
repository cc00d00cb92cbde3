"""Each alert of `deploy/prometheus/alerts.yaml` fires and resolves in a real Prometheus.

The faults that can be caused from outside are injected into a playground. The metrics for the other alerts
come from a page that this test serves. The durations in the rules are shortened to seconds.
"""

import http.server
import json
import os
import re
import signal
import subprocess
import threading
import time
import urllib.request
from pathlib import Path

import pytest

from support.meridian import ROOT, call, create_table, free_ports, get, insist_on_table, playground, until

SECONDS = 120

# The metrics that `Page` serves during a fault: gauges, growing counters, histograms with slow samples.
GAUGES = {
    "MeridianDataDiffers": ("meridian_comparison_differences", 1, 0),
    "MeridianComparisonsOverdue": ("meridian_comparisons_overdue", 1, 0),
    "MeridianBackupOverdue": ('meridian_backup_overdue{table="t"}', 1, 0),
    "MeridianBackupDamaged": ('meridian_backups_damaged{table="t"}', 1, 0),
    "MeridianRestoreTestFailed": ('meridian_restore_test_failed{table="t"}', 1, 0),
    "MeridianTriggerBehind": ('meridian_trigger_lag_seconds{table="t",trigger="n"}', 900, 1),
    "MeridianRegionLossUnprepared": ('meridian_readiness_ready{lost_region="r"}', 0, 1),
    "MeridianRegionNotCurrent": ('meridian_region_currency{state="may-be-stale"}', 1, 0),
    "MeridianDiskFillsUp": ("meridian_disk_free_bytes", 1e9, 1e12),
    "MeridianDiskFull": ("meridian_disk_short", 1, 0),
    "MeridianDiskLost": ("meridian_disk_lost", 1, 0),
    "MeridianDiskUnchecked": ("meridian_disk_check_failed", 1, 0),
    "MeridianReplicasBehind": ("meridian_replicas_behind", 2, 0),
    "MeridianTaskFails": ("meridian_tasks_failing", 1, 0),
    "MeridianListenerExhausted": ('meridian_listener_exhausted{resource="memory"}', 1, 0),
    "MeridianCertificateExpires": ("meridian_tls_certificate_days_left", 3, 300),
    "MeridianAccessKeysUnusable": ("meridian_identities_usable", 0, 1),
    "MeridianPartitionOversized": ("meridian_partitions_oversized", 1, 0),
    "MeridianSplitStuck": ("meridian_partitions_splitting", 1, 0),
    "MeridianMoveStuck": ("meridian_replicas_incoming", 1, 0),
    "MeridianPartitionHot": ('meridian_hot_partition_requests_per_second{table="t"}', 5000, 10),
}
COUNTERS = {
    "MeridianDataRepaired": "meridian_comparison_repairs_total",
    "MeridianTriggerDiscards": 'meridian_trigger_discarded_total{table="t",trigger="n"}',
    "MeridianArchiveFails": "meridian_archive_failures_total",
    "MeridianArchiveDamaged": "meridian_archive_damaged_total",
    "MeridianRestoreNeedsObject": 'meridian_restore_failures_total{cause="archive"}',
    "MeridianStreamTrimmedEarly": 'meridian_stream_records_trimmed_early_total{table="t"}',
    "MeridianRpoLimitReached": 'meridian_rpo_refusals_total{table="t"}',
    "MeridianUnprovenHandover": 'meridian_handovers_total{outcome="unproven"}',
    "MeridianPanic": "meridian_http_panics_total",
    "MeridianAuditLogIncomplete": "meridian_audit_lines_dropped_total",
    "MeridianRequestsFail": 'meridian_requests_total{operation="PutItem",outcome="failed"}',
    "MeridianRouterErrors": "meridian_router_server_errors_total",
}
HISTOGRAMS = {
    "MeridianDiskSlow": ("meridian_log_sync_seconds", ""),
    "MeridianArchiveBehind": ("meridian_archive_lag_seconds", 'table="t",'),
    "MeridianRequestsSlow": ("meridian_request_seconds", 'operation="GetItem",'),
    "MeridianRouterSlow": ("meridian_router_request_seconds", ""),
}


class Page(http.server.BaseHTTPRequestHandler):
    """Metrics of a node that does not exist."""

    is_wrong = False
    grown = 0

    def do_GET(self):
        Page.grown += 10 * Page.is_wrong
        lines = [f"{name} {bad if Page.is_wrong else good}" for name, bad, good in GAUGES.values()]
        lines += [f"{name} {Page.grown}" for name in COUNTERS.values()]
        lines.append(f'meridian_router_requests_total{{outcome="answered"}} {Page.grown}')
        for name, labels in HISTOGRAMS.values():
            lines += [f'{name}_bucket{{{labels}le="{le}"}} 0' for le in ("0.05", "1", "5")]
            lines += [f'{name}_bucket{{{labels}le="{le}"}} {Page.grown}' for le in ("10", "+Inf")]
        body = ("\n".join(lines) + "\n").encode()
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; version=0.0.4")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Prometheus:
    """Reads the playground and the page every second."""

    def __init__(self, program, folder, nodes, router):
        (port,) = free_ports(1)
        self.url = f"http://127.0.0.1:{port}"
        rules = (ROOT / "deploy/prometheus/alerts.yaml").read_text()
        self.names = re.findall(r"alert: (\w+)", rules)
        quick = re.sub(r"for: \d+m", "for: 2s", re.sub(r"\[\d+[mh]\]", "[15s]", rules))
        quick = quick.replace("offset 5m", "offset 15s")
        Path(folder, "alerts.yaml").write_text(quick.replace("[2h:1m]", "[2m:1s]"))
        self.folder, self.targets = folder, {"meridian": nodes, "meridian-router": [router]}
        for job, urls in self.targets.items():
            self.discover(job, urls)
        config = {
            "global": {"scrape_interval": "1s", "scrape_timeout": "1s", "evaluation_interval": "1s"},
            "rule_files": [f"{folder}/alerts.yaml"],
            "scrape_configs": [
                {"job_name": job, "file_sd_configs": [{"files": [f"{folder}/{job}.json"]}]}
                for job in self.targets
            ],
        }
        Path(folder, "prometheus.yml").write_text(json.dumps(config))
        words = [
            program,
            f"--config.file={folder}/prometheus.yml",
            f"--storage.tsdb.path={folder}/prometheus",
            f"--web.listen-address=127.0.0.1:{port}",
            "--log.level=error",
        ]
        self.process = subprocess.Popen(words)
        until("Prometheus is ready", lambda: get(f"{self.url}/-/ready"))

    def discover(self, job, urls):
        """Replaces the targets of a job, as service discovery does."""
        written = Path(self.folder, "targets.tmp")
        written.write_text(json.dumps([{"targets": [one.split("//")[-1] for one in urls]}]))
        written.rename(Path(self.folder, f"{job}.json"))

    def drill_targets(self, what, alerts, changed):
        """Gives some jobs other targets for the duration of a drill."""

        def discover(targets):
            for job, urls in targets.items():
                self.discover(job, urls)

        return self.drill(what, alerts, lambda: discover(changed), lambda: discover(self.targets))

    def firing(self):
        answer = json.loads(get(f"{self.url}/api/v1/alerts"))["data"]["alerts"]
        return {alert["labels"]["alertname"] for alert in answer if alert["state"] == "firing"}

    def drill(self, what, alerts, begin, end):
        """Begins a fault, waits until all of the alerts fire, ends it, and waits until none does."""
        began, seen = time.monotonic(), set()
        begin()

        def all_fire():
            seen.update(self.firing())
            return seen >= set(alerts)

        try:
            until("", all_fire, SECONDS)
        except AssertionError:
            raise AssertionError(f"{what}: {sorted(set(alerts) - seen)} never fired") from None
        fired = time.monotonic()
        end()
        until(f"{what}: {alerts} end", lambda: not self.firing() & set(alerts), SECONDS)
        times = f"fired after {fired - began:.0f} s, ended after {time.monotonic() - fired:.0f} s"
        print(f"{what}: {', '.join(alerts)} {times}", flush=True)
        return set(alerts)


@pytest.mark.ci
def test_every_alert_has_a_runbook():
    rules = (ROOT / "deploy/prometheus/alerts.yaml").read_text()
    runbooks = re.findall(r"runbook: (\S+)", rules)
    assert len(runbooks) == rules.count("- alert: ")
    assert [page for page in runbooks if not (ROOT / page).is_file()] == []


@pytest.mark.soak
@pytest.mark.requires("promtool")
def test_a_rejoin_that_fails_before_the_first_scrape_raises_an_alert(folder):
    series = {"series": 'meridian_router_handover_overrides_total{instance="new"}', "values": "_x9 1x20"}
    firing = 'count(ALERTS{alertname="MeridianUnprovenHandover"}) or vector(0)'
    checks = [
        {"expr": firing, "eval_time": time, "exp_samples": [{"labels": "{}", "value": count}]}
        for time, count in (("11m", 1), ("20m", 0))
    ]
    test = {"interval": "1m", "input_series": [series], "promql_expr_test": checks}
    rules = str(ROOT / "deploy/prometheus/alerts.yaml")
    (folder / "test.json").write_text(json.dumps({"rule_files": [rules], "tests": [test]}))
    subprocess.run(["promtool", "test", "rules", folder / "test.json"], check=True)


@pytest.mark.soak(minutes=8)
@pytest.mark.requires("prometheus")
def test_alerts(program, folder):
    page = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Page)
    threading.Thread(target=page.serve_forever, daemon=True).start()
    with playground(program, f"{folder}/play") as running:
        known = json.loads(running.line)
        nodes = [node for region in known["regions"] for node in region["nodes"]]
        first = known["regions"][0]
        create_table(known["router"], "orders")
        for region in known["regions"][1:]:
            create = {"TableName": "orders", "ReplicaUpdates": [{"Create": {"RegionName": region["name"]}}]}
            insist_on_table(known["router"], "UpdateTable", create)
            until("the replica is active", lambda: is_active(known["router"]))
        urls = [node["admin"] for node in nodes] + [f"127.0.0.1:{page.server_port}"]
        prometheus = Prometheus("prometheus", folder, urls, known["router_admin"])

        def admin(*words):
            command = [program, "admin", *words, "--cluster", f"{folder}/play/cluster.json"]
            return subprocess.run(command, capture_output=True).returncode == 0

        def fault(node, **what):
            request = urllib.request.Request(f"{node['admin']}/admin/fault", json.dumps(what).encode())
            urllib.request.urlopen(request, timeout=10).close()

        def slow_disk(*target):
            assert admin("fault", "start", "slow-disk", *target, "--delay", "400ms", "--for", "5m")

        def kill(victims):
            for node in victims:
                os.kill(node["pid"], signal.SIGKILL)

        def bring_back(victims):
            for node in victims:
                until("a node starts", lambda name=str(node["id"]): admin("node", "start", name))
            until("the region is back", lambda: admin("region", "failback", first["name"]), SECONDS)

        def say(is_wrong):
            Page.is_wrong = is_wrong

        try:
            until("Prometheus has read all", lambda: not prometheus.firing())
            drilled = prometheus.drill(
                "a page of metrics",
                [*GAUGES, *COUNTERS, *HISTOGRAMS],
                lambda: say(True),
                lambda: say(False),
            )
            drilled |= prometheus.drill(
                "a clock is wrong",
                ["MeridianClockWrong"],
                lambda: fault(nodes[1], clock_ahead_ms=2000),
                lambda: fault(nodes[1], clock_ahead_ms=0),
            )
            drilled |= prometheus.drill(
                "a fault is injected",
                ["MeridianFaultInjected"],
                lambda: admin("fault", "start", "full-disk", "--node", str(nodes[1]["id"]), "--for", "5m"),
                lambda: admin("fault", "stop"),
            )
            drilled |= prometheus.drill(
                "the disks of a standby region are slow",
                ["MeridianRegionDegraded"],
                lambda: slow_disk("--region", known["regions"][-1]["name"]),
                lambda: admin("fault", "stop"),
            )
            drilled |= prometheus.drill(
                "the disk of one node is slow",
                ["MeridianNodeSlow"],
                lambda: slow_disk("--node", str(nodes[4]["id"])),
                lambda: admin("fault", "stop"),
            )
            drilled |= prometheus.drill_targets(
                "a node and the router leave service discovery",
                ["MeridianNodeVanished", "MeridianRouterVanished"],
                {"meridian": urls[1:], "meridian-router": []},
            )
            drilled |= prometheus.drill_targets(
                "no node is discovered, and nothing listens at the router's address",
                ["MeridianNotMonitored", "MeridianRouterDown"],
                {"meridian": [], "meridian-router": [f"127.0.0.1:{free_ports(1)[0]}"]},
            )
            drilled |= prometheus.drill(
                "two of three nodes are killed",
                ["MeridianNodeDown", "MeridianNodeUnreachable", "MeridianPartitionsWithoutLeader"],
                lambda: kill(first["nodes"][:2]),
                lambda: bring_back(first["nodes"][:2]),
            )
            # The next fault moves traffic only if the router uses the region again.
            status = f"{known['router_admin']}/admin/router/status"
            until("the router is back", lambda: json.loads(get(status))["region"] == first["name"])
            until("its moves no longer alert", lambda: "MeridianTrafficMoved" not in prometheus.firing())
            # Those that were started again are other processes.
            now = json.loads(Path(folder, "play/cluster.json").read_text())["regions"][0]["nodes"]
            drilled |= prometheus.drill(
                "a region is killed",
                ["MeridianRegionLost", "MeridianTrafficMoved", "MeridianReplicationLag"],
                lambda: kill(now),
                lambda: bring_back(now),
            )
        finally:
            prometheus.process.terminate()
            prometheus.process.wait()
    missing = set(prometheus.names) - drilled
    if missing:
        raise AssertionError(f"no fault for {sorted(missing)}")
    print(f"{len(drilled)} alerts fired and ended")


def is_active(router):
    table = call(router, "DescribeTable", {"TableName": "orders"})["Table"]
    return {table["TableStatus"], *(one["ReplicaStatus"] for one in table.get("Replicas", []))} == {"ACTIVE"}
