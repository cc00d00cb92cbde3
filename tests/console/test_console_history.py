"""The charts of nodes and tables, and the event log."""

import os
import pathlib
import signal
import time

import pytest
from playwright.sync_api import expect

from support.console import BACKGROUND_INTERVAL_S, NO_PROBLEMS, Visitor, playground, segments
from support.meridian import call, create_table, insist, put, until

MARKUP = '"><img src=x onerror=alert(1)><script>alert(2)</script>'


def photograph(page, directory, name):
    page.screenshot(path=pathlib.Path(directory) / f"{name}.png", full_page=True)


def follow(page, name):
    with page.expect_navigation():
        page.get_by_role("link", name=name, exact=True).first.click()


@pytest.mark.ci
def test_the_pages_of_the_history(program, folder, page, screenshots=""):
    """The folder of a test that passes is deleted, so use `--set screenshots=DIR` to keep the pictures."""
    pictures = screenshots or folder
    with playground(program, folder, regions=2) as cluster:
        page.goto(cluster.url)
        expect(page.locator("#health")).to_contain_text(NO_PROBLEMS)

        # The drill measures a failover, which the loss of a standby region does not cause.
        expect(page.locator("#region-actions button.danger")).to_have_text(["Kill us-east-1"])
        visitor = Visitor(cluster.url)
        until("the page has a form", lambda: visitor.get("/") and visitor.csrf)
        refused = visitor.post("/do/drill", scenario="region-loss", region="eu-west-1")
        assert refused.status == 400 and "Choose us-east-1" in refused.text

        cluster.create_global_table("music")
        put(cluster.endpoint(), "music", "a", ask=insist)
        follow(page, "Events")
        expect(page.locator("#events")).to_contain_text("table music was created in eu-west-1")
        until("the limit is set", lambda: cluster.admin("table", "set-rpo", "music", "30s"))
        expect(page.locator("#events")).to_contain_text("table music now has an RPO limit of 30s")
        photograph(page, pictures, "events")

        page.get_by_label("Kind").select_option("Console")
        with page.expect_navigation():
            page.get_by_role("button", name="Filter").click()
        expect(page.locator("#events")).to_contain_text("the console started recording")
        expect(page.locator("#events")).not_to_contain_text("music")
        page.get_by_label("Text contains").fill(MARKUP)
        with page.expect_navigation():
            page.keyboard.press("Enter")
        expect(page.locator("#events")).to_contain_text("no such events")
        expect(page.get_by_label("Text contains")).to_have_value(MARKUP)
        for path, field in ("/node", "id"), ("/table/history", "table"):
            assert "<img src=x" not in visitor.get(path, **{field: MARKUP}).body

        until("the list shows the limit", lambda: "30 s" in visitor.get("/tables").text)
        follow(page, "Tables")
        expect(page.locator("[data-column=write-region]")).to_have_text("Any")
        expect(page.locator("[data-column=rpo-limit]")).to_have_text("30 s")
        photograph(page, pictures, "tables")
        follow(page, "History of music")
        expect(page.locator("#events")).to_contain_text("table music was created in us-east-1")
        until("the table has a line", lambda: segments(page.content(), "Throughput"))
        photograph(page, pictures, "table")

        follow(page, "Nodes")
        follow(page, "History of node 1")
        expect(page.locator("h1")).to_have_text("Node 1 of us-east-1")
        until("the node has a line", lambda: segments(page.content(), "CPU"))
        photograph(page, pictures, "node")
        follow(page, "24 hours")
        expect(page.locator("#charts")).to_contain_text("-20 h")
        photograph(page, pictures, "node-24-hours")


@pytest.mark.soak(minutes=5)
def test_an_outage_is_recorded_while_no_page_is_open(program, folder, page, screenshots=""):
    pictures = screenshots or folder

    def wait_for_rounds(rounds):
        time.sleep(rounds * BACKGROUND_INTERVAL_S)

    with playground(program, folder) as cluster:
        wait_for_rounds(2)
        cluster.create_global_table("music")
        create_table(cluster.endpoint(), "scratch")
        put(cluster.endpoint(), "music", "a", ask=insist)
        wait_for_rounds(2)
        call(cluster.endpoint(), "DeleteTable", {"TableName": "scratch"})
        until("the table moves", lambda: cluster.admin("table", "move", "music", "--to", "eu-west-1"))
        cluster.admin("fault", "start", "pause-replication", "--region", "ap-northeast-1", "--for", "20s")
        wait_for_rounds(3)
        pid = cluster.cluster["regions"][0]["nodes"][0]["pid"]
        os.kill(pid, signal.SIGSTOP)
        wait_for_rounds(3)
        os.kill(pid, signal.SIGCONT)
        wait_for_rounds(3)
        until("the region is failed back", lambda: cluster.admin("region", "failback", "us-east-1"))
        wait_for_rounds(2)

        # These are the first requests that the console receives.
        visitor = Visitor(cluster.url)
        text = " ".join(visitor.get("/events", page=str(number)).text for number in range(1, 5))
        for event in (
            "table scratch was created in us-east-1",
            "table scratch was deleted in us-east-1",
            "table music now has the write region eu-west-1",
            "fault injected: pause-replication on ap-northeast-1",
            "fault ended: pause-replication on ap-northeast-1",
            "node 1 of us-east-1 is unreachable",
            "us-east-1 is down",
            "the router sends traffic to eu-west-1",
            "us-east-1 is Lost",
            "us-east-1 is up",
            "node 1 of us-east-1 is ready",
        ):
            assert event in text, event
        assert "no node of region us-east-1 responds" not in text, "the outage is listed twice"
        assert [segments(visitor.get("/node", id=id).body, "Memory") for id in ("1", "11")] == [2, 1]
        assert segments(visitor.get("/table/history", table="scratch").body, "Throughput") == 1

        page.goto(cluster.url + "tables")
        expect(page.locator("[data-column=write-region]")).to_have_text("eu-west-1")
        for name, path in {
            "overview": "?span=10m",
            "events": "events",
            "node": "node?id=1",
            "table": "table/history?table=music",
        }.items():
            page.goto(cluster.url + path)
            photograph(page, pictures, f"outage-{name}")
