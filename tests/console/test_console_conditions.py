"""`admin status`, `admin tables` and the console show the same condition of each table."""

import os
import signal

import pytest
from playwright.sync_api import expect

from support.console import playground
from support.meridian import create_table, until


@pytest.mark.soak(minutes=2)
def test_every_view_shows_a_single_copy_and_its_loss(program, folder, page):
    with playground(program, folder) as cluster:
        create_table(cluster.endpoint(), "invoices")

        def conditions(command):
            return {one["table"]: one["condition"] for one in cluster.admin(command)["assessments"]}

        until("the table is assessed", lambda: conditions("tables") == {"invoices": "single_copy"})
        assert cluster.admin("tables")["tables"][0]["regions"] == ["us-east-1"]
        until("a single copy passes", lambda: cluster.admin("status", "--check", "--strict"))
        page.goto(cluster.url + "tables")
        expect(page.locator("[data-column=condition]")).to_contain_text("Single copy")
        expect(page.locator("tbody .good")).to_have_count(0)
        page.goto(cluster.url + "table?region=us-east-1&table=invoices")
        expect(page.locator("#condition .title .doubtful")).to_contain_text("Single copy")

        os.kill(cluster.cluster["regions"][0]["nodes"][0]["pid"], signal.SIGKILL)
        for command in ("status", "tables"):
            until("it is down", lambda command=command: conditions(command) == {"invoices": "down"})
        until("one finding remains", lambda: len(cluster.admin("status")["problems"]) == 1)
        page.goto(cluster.url)
        expect(page.locator("#problems")).to_contain_text("all requests to table invoices fail")
        expect(page.locator("#health")).to_contain_text("Outage")
        expect(page.locator("#conditions .bad")).to_contain_text("Down")
        page.goto(cluster.url + "tables?region=eu-west-1")
        expect(page.locator("#down")).to_contain_text("No region serves table invoices")
