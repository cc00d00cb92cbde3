"""The report of a drill in Chromium, on a desktop and on a phone."""

import subprocess

import pytest
from playwright.sync_api import expect

from support.console import playground
from support.drills.drill import LIGHT
from support.meridian import create_table

CLIPPED = "all => all.filter(it => it.scrollWidth > it.clientWidth + 1).map(it => it.outerHTML.slice(0, 200))"


@pytest.mark.soak(minutes=2)
def test_the_report_of_a_drill_folds_its_details_and_fits_a_phone(program, folder, page):
    with playground(program, folder) as cluster:
        create_table(cluster.endpoint(), "sessions-" + "x" * 100)
        words = ["--cluster", cluster.data, "--state-dir", "journals", "--trials", "2", "--rto-max", "1ms"]
        command = [program, "drill", "region-loss", *words, *LIGHT, "--p99-limit", "900ms", "--yes"]
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=600)
    assert done.returncode == 3, done

    page.set_content((folder / "drill-report/report.html").read_text(encoding="utf-8"))
    expect(page.locator("td", has_text="gap_ms_max")).to_be_hidden()
    next_step = page.locator("code").first
    next_step.click()
    assert page.evaluate("getSelection().toString()") == next_step.text_content()

    page.evaluate("document.querySelectorAll('details').forEach(it => it.open = true)")
    for width in 1360, 390:
        page.set_viewport_size({"width": width, "height": 1000})
        assert page.locator("html, .wide, td, th, figure").evaluate_all(CLIPPED) == [], width
