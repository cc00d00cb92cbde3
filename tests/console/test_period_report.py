"""`meridian report` in Chromium: a series of runs whose texts are markup."""

import json
import re
import subprocess
import time
import urllib.request

import pytest
from playwright.sync_api import expect

from support.console import playground
from support.meridian import create_table, until

HOSTILE = """"'></td></title><script>alert(1)</script><img src=x onerror=alert(2)>&amp;"""
DAY_MS = 86_400_000
# 180 mm, the width of A4 without the margins.
PRINTED_WIDTH = 680


def series():
    def orders(rto_ms):
        objective = {"rto_ms_max": 5000}
        result = {"table": "orders", "outcome": "recovered", "rto_ms": rto_ms, "rpo_ms": 40}
        return {
            "rto_ms": 900,
            "rpo_ms": 30,
            "tables": [result | {"objective": objective, "is_met": rto_ms <= 5000}],
        }

    runs = [
        {"verdict": "passed", **orders(1200)},
        {"verdict": "skipped", "reason": HOSTILE},
        {"verdict": "undone", "reason": "the lease expired " + "x" * 150},
        {"verdict": "objective_missed", "kind": "outage", "scenario": "monitor", **orders(35_000)},
        {"verdict": "passed", **orders(1100)},
    ]
    now_ms = int(time.time() * 1000)
    for number, run in enumerate(runs):
        began_ms = now_ms - (len(runs) - number) * DAY_MS
        common = {"id": f"run-{number}", "kind": "drill", "scenario": "region-loss", "region": "us-east-1"}
        times = {"began_ms": began_ms, "ended_ms": began_ms + 60_000}
        yield common | times | {"is_unattended": "kind" not in run, "tables": []} | run


def record(admin, run):
    headers = {"Content-Type": "application/json"}
    request = urllib.request.Request(f"{admin}/admin/runs/record", json.dumps(run).encode(), headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as response:
        return response.status == 200


@pytest.mark.ci
def test_the_report_of_a_series_keeps_text_as_text_and_prints(program, folder, page, screenshots=""):
    earlier = folder / "drill-report"
    earlier.mkdir()
    names = [HOSTILE, "w" * 255, *(f"table-{number:02}" for number in range(60))]
    results = [{"table": name, "outcome": "unavailable", "objective": {}, "note": HOSTILE} for name in names]
    date = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - 3600))
    drill = {"schema": 1, "scenario": HOSTILE, "verdict": "passed", "trials": [], "tables": results}
    (earlier / "report.json").write_text(json.dumps(drill | {"environment": {"date": date}}))

    with playground(program, folder, regions=1) as cluster:

        def report(*words):
            command = [program, "report", "--cluster", cluster.data / "cluster.json", *words]
            return subprocess.run(command, cwd=folder, capture_output=True, text=True)

        for name in "orders", "orders-idle":
            create_table(cluster.endpoint(), name)
        gold = ["gold", "--table", "orders*", "--tag", f"tier={HOSTILE}", "--rto-max", "5s"]
        cluster.admin("objective", "set", *gold)
        assert set(cluster.admin("objective", "list")["tables"]) == {"orders", "orders-idle"}
        for run in series():
            until(
                "the run is recorded",
                lambda run=run: record(cluster.cluster["regions"][0]["nodes"][0]["admin"], run),
            )

        assert report("--check", "--from", "36h").returncode == 4, "orders-idle was not measured"
        assert report("--check").returncode == 1, "a drill was undone"
        assert "did not write" in report("--report", earlier).stderr
        written = report("--include", earlier)
        assert written.returncode == 0 and "selects no table" in " ".join(written.stderr.split()), written
        assert written.stdout.endswith("\nReport: recovery-report/report.html\n"), written.stdout
        cluster.admin("objective", "remove", "gold")
        assert cluster.admin("objective", "list")["objectives"] == []

    summary = json.loads((folder / "recovery-report/report.json").read_text())
    verdicts = ["passed", "skipped", "undone", "objective_missed", "passed", "passed"]
    assert [run["verdict"] for run in summary["runs"]] == verdicts
    tables = {table["table"]: table["verdict"] for table in summary["tables"]}
    assert (tables["orders"], tables["orders-idle"], tables[HOSTILE]) == (
        "missed",
        "not_measured",
        "unavailable",
    )

    page.set_content((folder / "recovery-report/report.html").read_text(encoding="utf-8"))
    page.screenshot(path=f"{screenshots or folder}/report.png", full_page=True)
    expect(page.locator("dl").first).to_contain_text(summary["cluster"]["id"])
    expect(page.locator("dl").first).to_contain_text(summary["cluster"]["versions"][0])
    expect(page.locator("#tables tbody tr").first).to_contain_text("ordersmissed")
    expect(page.locator("#runs tbody td:nth-child(4)")).to_have_text(
        [it.replace("_", " ") for it in verdicts]
    )
    for section in "tables", "notes", "runs", "objectives":
        assert HOSTILE in page.inner_text(f"#{section}"), section
    assert page.locator("script, img, link, iframe").count() == 0
    marks = [figure.locator("path").count() for figure in page.locator("figure:visible").all()]
    assert marks == [len(verdicts)] * 3

    clipped = (
        "all => all.filter(it => it.scrollWidth > it.clientWidth + 1).map(it => it.outerHTML.slice(0, 200))"
    )
    for media, width in ("screen", 1360), ("screen", 390), ("print", PRINTED_WIDTH):
        page.emulate_media(media=media, color_scheme="dark")
        page.set_viewport_size({"width": width, "height": 1000})
        assert page.locator("html, .wide, td, th, figure").evaluate_all(clipped) == [], width
    expect(page.locator("body")).to_have_css("color", "rgb(0, 0, 0)")
    pdf = page.pdf(path=f"{screenshots or folder}/report.pdf", prefer_css_page_size=True)
    width, height = map(float, re.search(rb"/MediaBox \[0 0 ([\d.]+) ([\d.]+)\]", pdf).groups())
    assert abs(width - 595) < 2 and abs(height - 842) < 2, "A4, in points"
