"""From the sample table to a recovery report in the console, and that no page is cut off on the way."""

import json
import os
import signal
import subprocess

import pytest
from playwright.sync_api import expect

from support.console import NO_PROBLEMS, REGIONS, Visitor, playground, started
from support.meridian import create_table, insist, until
from support.servers import Cluster

HOME, AWAY, THIRD = REGIONS
ORDERS = f"region={HOME}&table=orders"
ITEM = ORDERS + '&key={"id":{"S":"sample-001"}}'
PAGES = {
    "overview": "",
    "nodes": "nodes",
    "node": "node?id=1",
    "tables": "tables",
    "new-table": "tables/new",
    "table": f"table?{ORDERS}",
    "survivor-table": f"table?region={AWAY}&table=orders",
    "regional-table": f"table?region={HOME}&table=sessions",
    "table-history": "table/history?table=orders",
    "table-choice": "items",
    "items": "items?table=orders",
    "item": f"item?{ITEM}",
    "editor": f"item/edit?{ITEM}",
    "partiql": "partiql?table=orders",
    "requests": "requests",
    "keys": "requests/keys?table=orders",
    "replication": "replication",
    "readiness": "readiness",
    "backups": "backups",
    "new-backup": f"backups/new?{ORDERS}",
    "restore": f"backups/restore?{ORDERS}",
    "rewind": f"backups/rewind?{ORDERS}",
    "drills": "drills",
    "operations": "operations",
    "events": "events",
    "review-protect": f"review/protect?region={HOME}&table=sessions&replica={AWAY}&rpo=2s",
    "review-evacuate": f"review/evacuate?region={HOME}",
    "review-lost": f"review/mark-lost?region={HOME}",
    "job": "job?id=1",
    "drill": "job?id=2",
    "report": "report?name=period-90d",
    "runbook": "runbook?name=lost-region",
    "sign-in": "sign-in",
}
ACTIONS = "#problems .button:visible, #region-actions :is(.button, button)"
# Lists what needs horizontal scrolling, and the controls and texts that leave the window or their card.
FIND_CLIPPED = """() => {
  const describe = (it) => it.outerHTML.slice(0, 160);
  const visible = [...document.querySelectorAll("html, body *")].filter(
    (it) => it.checkVisibility() && !it.closest(".unseen, .skip, datalist, option"),
  );
  const scrolls = (it) =>
    !it.matches("input, select, svg, svg *") &&
    (it.matches("html") || getComputedStyle(it).overflowX !== "visible") &&
    it.scrollWidth > it.clientWidth + 1;
  const leaves = (it) => {
    if (!it.matches("a, button, input, select, textarea, .badge, td, svg, svg text")) return false;
    const box = it.getBoundingClientRect();
    const frame = it.parentElement.closest("svg, .card, html").getBoundingClientRect();
    return box.width > 0 && (box.left < frame.left - 1 || box.right > frame.right + 1);
  };
  return visible.filter((it) => scrolls(it) || leaves(it)).map(describe);
}"""


def click(page, name):
    link, button = (page.get_by_role(role, name=name, exact=True) for role in ("link", "button"))
    with page.expect_navigation():
        link.or_(button).first.click()


def kill(cluster):
    """Kills the first node. The cluster file has its current pid, which a drill changes."""
    current = json.loads((cluster.data / "cluster.json").read_text())
    os.kill(current["regions"][0]["nodes"][0]["pid"], signal.SIGKILL)


def protect_the_sample(page, cluster):
    page.goto(cluster.url)
    click(page, "Start the sample")
    expect(page.locator("#sample")).to_contain_text("Stop the traffic")
    expect(page.locator("#headline")).to_contain_text("orders has no second copy")
    click(page, "Protect orders")
    expect(page.locator("#objective")).to_have_text("None")
    expect(page.locator(f"[data-loss={HOME}]")).to_contain_text("Unavailable")
    page.get_by_label("RTO objective").fill("5m")
    page.get_by_label("RPO objective").fill("1m")
    click(page, "Review the plan")
    expect(page.locator("#steps")).to_contain_text(f"Add a replica of orders in {THIRD}")
    expect(page.locator("main .notice:visible")).to_have_count(0)
    click(page, "Protect orders")
    click(page, "Open the table")
    expect(page.locator("#objective")).to_have_text("RTO at most 5 min, RPO at most 60 s")
    expect(page.locator(f"[data-loss={HOME}]")).to_contain_text("Fails over")
    expect(page.locator("#condition")).to_contain_text(f"{AWAY}: caught up")


def create_the_report(page, cluster):
    page.goto(cluster.url + "drills")
    click(page, "Create the report")
    click(page, "Open the report")
    expect(page.locator("#tables")).to_contain_text("orders")
    click(page, "← Back to the console")


@pytest.mark.soak(minutes=4)
def test_protect_a_table_resolve_an_outage_and_read_the_report(program, folder, page):
    with playground(program, folder) as cluster:
        protect_the_sample(page, cluster)
        visitor, orders = Visitor(cluster.url), {"region": HOME, "table": "orders"}
        assert "nothing to add" in visitor.get("/review/protect", **orders).text
        assert "The RTO is not valid" in visitor.get("/review/protect", **orders, rto="soon").text

        # The check of an evacuation precedes its confirmation, and follows the choices.
        create_table(cluster.endpoint(), "sessions")
        page.goto(f"{cluster.url}review/evacuate?region={HOME}")
        expect(page.locator(".obstacle")).to_contain_text(f"{AWAY} has no replica of sessions")
        expect(page.get_by_label("To confirm")).to_have_count(0)
        with page.expect_navigation():
            page.get_by_label("Keep serving").click()
        with page.expect_navigation():
            page.get_by_label("The region that takes over").select_option(THIRD)
        expect(page.locator("#steps")).to_contain_text(f"{THIRD} takes over orders")
        page.context.grant_permissions(["clipboard-read", "clipboard-write"])
        page.get_by_role("button", name="Copy the command").click()
        copied = until("the command is copied", lambda: page.evaluate("navigator.clipboard.readText()"))
        assert copied.startswith(f"meridian evacuate {HOME} --to {THIRD} --keep-regional --yes --cluster ")

        visitor.get("/tables/new")
        split = {"region": AWAY, "confirm": AWAY, "without-majority": "yes"}
        assert visitor.post("/do/mark-lost", **split).status == 409

        page.goto(cluster.url)
        expect(page.locator("#headline")).to_contain_text("sessions has no second copy")
        kill(cluster)
        expect(page.locator("#headline")).to_contain_text(f"{HOME} has been down since")
        expect(page.locator("#headline")).to_contain_text("sessions is down")
        expect(page.locator("#health")).to_contain_text("Outage")
        # A region that returns before the cluster has marked it Lost is recorded as a mere failover.
        states = lambda: {it["name"]: it["state"] for it in cluster.admin("regions")["regions"]}
        until("the region is Lost", lambda: states()[HOME] == "Lost")
        expect(page.locator(ACTIONS)).to_have_text(["Start node 1"])
        for action in "Start node 1", f"Fail back to {HOME}":
            click(page, "Overview")
            click(page, action)
            click(page, action)
            expect(page.locator("#state")).to_contain_text("Done")

        insist(cluster.endpoint(), "DeleteTable", {"TableName": "sessions"})
        click(page, "Overview")
        expect(page.locator("#health")).to_contain_text(NO_PROBLEMS)
        drill = ["drill", "evacuate", "--cluster", cluster.data / "cluster.json", "--yes"]
        subprocess.run([program, *drill, "--trials=1", "--rate=20", "--warmup=2s"], cwd=folder, timeout=600)
        create_the_report(page, cluster)
        expect(page.locator("#runs tbody")).to_contain_text("evacuate")
        expect(page.locator("#outages tbody")).to_contain_text("Region loss")
        click(page, "Operations")
        expect(page.locator("#actions")).to_contain_text("Protect orders")


@pytest.mark.soak(minutes=3)
def test_mark_a_region_lost_in_a_cluster_with_a_secret(program, folder, held, page):
    secret = folder / "cluster.secret"
    secret.write_text("0123456789abcdef" * 4)
    cluster = Cluster.start(program, folder, held, secret, regions=("r", "s", "t"))
    file = folder / "cluster.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | {"router_admin": cluster.servers[-1].admin}))
    with started(program, folder, "console", *cluster.tools) as console:
        page.goto(console.url)
        expect(page.locator("#health")).to_contain_text(NO_PROBLEMS)
        click(page, "Readiness")
        expect(page.locator("#loss")).to_contain_text("Sends traffic to")
        expect(page.locator("#loss")).not_to_contain_text("checked only in part")

        click(page, "Overview")
        for server in cluster.servers[:3]:
            server.stop()
        expect(page.locator("#headline")).to_contain_text("r has been down since")
        expect(page.locator(ACTIONS)).to_have_text(["Mark r Lost"])
        click(page, "Mark r Lost")
        page.get_by_label("To confirm").fill("r")
        click(page, "Mark r Lost")
        expect(page.locator("#state")).to_contain_text("Done")
        click(page, "Overview")
        expect(page.locator("#headline")).to_contain_text("is marked Lost")


@pytest.mark.soak(minutes=5)
def test_no_page_is_cut_off(program, folder, page, screenshots=""):
    """Use `--set screenshots=DIR` to get a picture of every page, in both widths and both themes."""
    clipped, pages = {}, dict(PAGES)

    def inspect(state):
        for name, path in pages.items():
            page.goto(cluster.url + path)
            for width in 1360, 390:
                page.set_viewport_size({"width": width, "height": 900})
                # The script fits the tables when the browser next draws the page.
                page.screenshot(clip={"x": 0, "y": 0, "width": 1, "height": 1})
                if found := page.evaluate(FIND_CLIPPED):
                    clipped[f"{state}-{name}-{width}"] = found[:3]
                for theme in ("light", "dark") if screenshots else ():
                    page.emulate_media(color_scheme=theme)
                    page.screenshot(path=f"{screenshots}/{state}-{name}-{width}-{theme}.png", full_page=True)
        page.set_viewport_size({"width": 1360, "height": 900})

    with playground(program, folder) as cluster:
        protect_the_sample(page, cluster)
        click(page, "Overview")
        click(page, f"Kill {HOME}")
        click(page, "Open the report")
        pages["drill-report"] = page.url.removeprefix(cluster.url)
        create_table(cluster.endpoint(), "sessions")
        insights = {"TableName": "orders", "ContributorInsightsAction": "ENABLE"}
        insist(cluster.endpoint(), "UpdateContributorInsights", insights)
        create_the_report(page, cluster)
        inspect("healthy")
        page.goto(cluster.url)
        kill(cluster)
        expect(page.locator("#headline")).to_contain_text("sessions is down")
        inspect("outage")

        page.set_viewport_size({"width": 390, "height": 900})
        page.goto(cluster.url)
        expect(page.get_by_role("link", name="Events")).to_be_hidden()
        page.get_by_role("button", name="Menu").click()
        click(page, "Events")

        # Without the stacking of its cells, the check must find the table of the nodes.
        page.goto(cluster.url + "nodes")
        unstack = "document.querySelector('#nodes .stacked').classList.remove('stacked')"
        assert page.evaluate(f"() => {{ {unstack}; return ({FIND_CLIPPED})(); }}")
    assert not clipped, json.dumps(clipped, indent=1)
