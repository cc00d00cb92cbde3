"""What a user does in the console, in a real browser."""

import base64
import json
import time

import pytest
from playwright.sync_api import expect

from support.console import NO_PROBLEMS, dev, playground
from support.meridian import call, create_table, insist, put, until

MARKUP = '<img src=x onerror=alert(1)></textarea><script>alert(2)</script> "it\'s" $(id) &amp; 😀'


def click(page, name):
    """Clicks a link or a button, and waits for the page that follows."""
    link, button = (page.get_by_role(role, name=name, exact=True) for role in ("link", "button"))
    with page.expect_navigation():
        link.or_(button).first.click()


def confirm(page, name, button):
    page.get_by_label("To confirm").fill(name)
    click(page, button)


def save_item(page, item):
    page.locator("textarea").fill(json.dumps(item))
    click(page, "Save")
    expect(page.get_by_role("status")).to_contain_text("aws dynamodb put-item")


def stored(endpoint, table, identity):
    request = {"TableName": table, "Key": {"id": {"S": identity}}, "ConsistentRead": True}
    return insist(endpoint, "GetItem", request).get("Item")


# The browser needs a minute to lay out an item near the size limit.
@pytest.mark.parametrize(
    "length",
    [pytest.param(10_000, marks=pytest.mark.ci), pytest.param(380_000, marks=pytest.mark.soak(minutes=2))],
)
def test_create_a_table_protect_it_and_edit_an_item(program, folder, page, length):
    with playground(program, folder, regions=2) as cluster:
        page.goto(cluster.url)
        expect(page.locator("#health")).to_contain_text(NO_PROBLEMS)
        expect(page.locator("#diagram")).to_contain_text("all traffic")
        click(page, "Tables")
        click(page, "Create table")
        page.get_by_label("Name").fill("<b>no</b>")
        page.get_by_label("Partition key", exact=True).fill("id")
        click(page, "Create table")
        expect(page.get_by_role("alert")).to_contain_text("'<b>no</b>'")
        page.get_by_label("Name").fill("music")
        page.keyboard.press("Enter")
        expect(page.get_by_role("status")).to_contain_text("aws dynamodb create-table --table-name music")
        expect(page.locator("#description .terms")).to_contain_text("Active")

        def review():
            page.goto(cluster.url + "table?region=us-east-1&table=music")
            if not page.locator("#protect").count():
                return False
            page.get_by_label("RTO objective").fill("10s")
            click(page, "Review the plan")
            return "Add a replica of music in eu-west-1" in page.inner_text("main")

        until("both regions respond in time for the plan", review)
        click(page, "Protect music")
        click(page, "Open the table")
        expect(page.locator("#objective")).to_have_text("RTO at most 10 s")
        expect(page.locator("[data-replica=eu-west-1]")).to_contain_text("Active")
        expect(page.locator("td.heat").first).to_contain_text("0")

        item = {
            "id": {"S": MARKUP},
            MARKUP: {"M": {"lines": {"S": "\r\n\t\0\u0085\u2028 \\"}}},
            "number": {"N": "-1234567890123456789012345678901234567.8"},
            "binary": {"B": base64.b64encode(bytes(range(256))).decode()},
            "large": {"S": (MARKUP * 5000)[:length]},
        }
        click(page, "Browse items")
        click(page, "New item")
        save_item(page, item)
        assert stored(cluster.endpoint(), "music", MARKUP) == item

        # The editor's own text is saved again, with one more attribute.
        click(page, "music")
        click(page, MARKUP)
        click(page, "Edit in us-east-1")
        text = page.locator("textarea").input_value()
        page.locator("textarea").fill(text.replace("{", '{"plays": 1,', 1))
        click(page, "Save")
        item["plays"] = {"N": "1"}
        until("the edit is replicated", lambda: stored(cluster.endpoint(1), "music", MARKUP) == item)
        click(page, "DynamoDB JSON")
        for region in "us-east-1", "eu-west-1":
            assert json.loads(page.locator(f"[data-region={region}] pre").text_content()) == item
        assert page.locator("main img, main script").count() == 0

        click(page, "Edit in us-east-1")
        put(cluster.endpoint(), "music", MARKUP)
        click(page, "Save")
        expect(page.get_by_role("alert")).to_contain_text("changed or deleted after you opened it")
        assert json.loads(page.locator("textarea").input_value()) == item
        assert "large" not in stored(cluster.endpoint(), "music", MARKUP)


@pytest.mark.soak
def test_scan_query_and_partiql(program, folder, page):
    with dev(program, folder) as node:
        endpoint = node.line.split()[1]
        names = [{"AttributeName": "id", "AttributeType": "S"}, {"AttributeName": "n", "AttributeType": "N"}]
        keys = [{"AttributeName": "id", "KeyType": "HASH"}, {"AttributeName": "n", "KeyType": "RANGE"}]
        create_table(endpoint, "plays", AttributeDefinitions=names, KeySchema=keys)
        for n in range(60):
            call(
                endpoint, "PutItem", {"TableName": "plays", "Item": {"id": {"S": MARKUP}, "n": {"N": str(n)}}}
            )
        numbers = lambda: list(map(int, page.locator(".items td:nth-child(2)").all_inner_texts()))

        def all_pages():
            found = numbers()
            while page.get_by_text("Next page").count():
                click(page, "Next page")
                found += numbers()
            return found

        page.goto(node.url + "items?table=plays")
        assert all_pages() == list(range(60))
        page.get_by_label("id (string)").fill(MARKUP)
        page.get_by_label("Comparison").select_option(">=")
        page.get_by_label("n (number)").fill("30")
        click(page, "Query")
        assert all_pages() == list(range(30, 60))

        click(page, "PartiQL")
        click(page, "Run")
        assert all_pages() == list(range(60))
        quoted = MARKUP.replace("'", "''")
        page.get_by_label("Statement").fill(f"DELETE FROM plays WHERE id = '{quoted}' AND n = 0")
        click(page, "Run")
        confirm(page, "play", "Run")
        assert call(endpoint, "Scan", {"TableName": "plays"})["Count"] == 60
        confirm(page, "plays", "Run")

        click(page, "Items")
        click(page, "New item")
        save_item(page, {"id": {"S": MARKUP}, "n": {"N": "000.0"}})
        click(page, "Edit in us-east-1")
        click(page, "Save")
        expect(page.get_by_role("status")).to_contain_text("Done")
        click(page, "Delete in us-east-1")
        confirm(page, "plays", "Delete an item from plays")
        assert all_pages() == list(range(1, 60))


@pytest.mark.soak
def test_set_and_remove_an_rpo_limit(program, folder, page):
    with playground(program, folder, regions=2) as cluster:
        cluster.create_global_table("music")

        def review(limit):
            page.goto(f"{cluster.url}table?table=music")
            page.get_by_label("RPO limit").fill(limit)
            click(page, "Set RPO limit")

        def shows(text):
            page.goto(f"{cluster.url}table?table=music")
            return text in page.locator("main").inner_text()

        until("the table is shown as global", lambda: shows("Eventual, without an RPO limit"))
        review("1s")
        expect(page.locator("main")).to_contain_text("at least 5s")
        review("30s")
        confirm(page, "music", "Set the RPO limit of music to 30s")
        until("the limit is shown", lambda: shows("Bounded, with an RPO limit of 30 s"))
        review("off")
        confirm(page, "music", "Remove the RPO limit of music")
        until("the limit is gone", lambda: shows("Eventual, without an RPO limit"))

        assert shows("Every region accepts writes")
        expect(page.get_by_label("Write region").locator(":checked")).to_have_text("Every region")
        page.get_by_label("Write region").select_option("eu-west-1")
        click(page, "Change write region")
        confirm(page, "music", "Move music to eu-west-1")
        until("the write region is shown", lambda: shows("The write region is eu-west-1"))
        page.get_by_label("Read region").select_option("us-east-1")
        page.get_by_label("Percentage of reads").fill("25")
        click(page, "Share reads")
        click(page, "Send 25% of the reads of music to us-east-1")
        until("the share is shown", lambda: shows("25% of eventually consistent reads to us-east-1"))
        click(page, "Remove read share")
        click(page, "Remove the read share of music")
        until("the share is gone", lambda: shows("The table has no read share"))
        page.get_by_label("Write region").select_option("Every region")
        click(page, "Change write region")
        confirm(page, "music", "Remove the write region of music")
        until("the write region is gone", lambda: shows("Every region accepts writes"))


@pytest.mark.soak
def test_make_a_table_strong_and_regional_again(program, folder, page):
    with playground(program, folder, regions=3) as cluster:
        create_table(cluster.endpoint(), "music")

        def shows(text):
            page.goto(f"{cluster.url}table?table=music")
            return text in page.locator("main").inner_text()

        until("the table can be converted", lambda: shows("it can become strongly consistent"))
        page.get_by_label("Second region").select_option("eu-west-1")
        page.get_by_label("Third region").select_option("ap-northeast-1")
        page.get_by_label("Role of the third").select_option("witness")
        click(page, "Make strong")
        click(page, "Make music strongly consistent")
        until("the witness is active", lambda: shows("witness is ap-northeast-1") and not shows("Updating"))
        expect(page.locator("main")).not_to_contain_text("Add replica")
        click(page, "Remove the other regions")
        confirm(page, "music", "Keep music only in us-east-1")
        until("the table is regional", lambda: shows("The table exists in one region"))


@pytest.mark.soak
def test_cause_and_find_a_conflict(program, folder, page):
    with playground(program, folder, regions=2) as cluster:
        cluster.create_global_table("music")
        cluster.admin("fault", "start", "pause-replication", "--region", "eu-west-1", "--for", "10m")
        for region in "us-east-1", "eu-west-1":
            page.goto(f"{cluster.url}item/edit?table=music&region={region}")
            save_item(page, {"id": {"S": MARKUP}, "from": {"S": region}})
        expect(page.locator("main")).to_contain_text("Differs between regions")

        click(page, "Overview")
        expect(page.locator("#problems")).to_contain_text("injected fault: pause-replication")
        with page.expect_navigation():
            page.locator("#faults a").click()
        click(page, "Stop the pause-replication fault on eu-west-1")
        until("the conflict is recorded", lambda: cluster.admin("conflicts", "music")["conflicts"])
        until(
            "the regions agree",
            lambda: stored(cluster.endpoint(), "music", MARKUP)["from"]["S"] != "us-east-1",
        )
        click(page, "Replication")
        page.get_by_label("Table", exact=True).fill("music")
        click(page, "Show conflicts")
        expect(page.locator("[data-side=winner]")).to_contain_text("Write in eu-west-1")
        expect(page.locator("[data-side=loser]")).to_contain_text("Write in us-east-1")
        click(page, MARKUP)
        expect(page.locator("main")).to_contain_text("Identical in 2 regions")


@pytest.mark.soak
def test_restore_a_point_in_time_and_a_backup(program, folder, page):
    with dev(program, folder) as node:
        endpoint = node.line.split()[1]
        create_table(endpoint, "music")
        page.goto(node.url + "backups?table=music")
        click(page, "Enable recovery for music")

        def window():
            described = call(endpoint, "DescribeContinuousBackups", {"TableName": "music"})
            return described["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"]

        def await_restorable(moment):
            until("the time can be restored", lambda: window().get("LatestRestorableDateTime", 0) > moment)

        put(endpoint, "music", "before")
        await_restorable(time.time())
        moment = int(time.time()) + 1
        await_restorable(moment + 1)
        put(endpoint, "music", "after")

        def restore(name):
            page.get_by_label("Name of the new table").fill(name)
            click(page, "Restore")
            expect(page.locator("#restore")).to_contain_text("The restore is complete")
            return {item["id"]["S"] for item in insist(endpoint, "Scan", {"TableName": name})["Items"]}

        click(page, "Restore music")
        entered = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(moment))
        page.get_by_label("Time in UTC").fill(entered.removesuffix(":00"))
        assert restore("earlier") == {"before"}

        page.goto(node.url + "backups")
        click(page, "Back up music")
        click(page, "Create backup")
        expect(page.locator("#backups")).to_contain_text("Available")
        click(page, "Restore backup music")
        assert restore("copy") == {"before", "after"}


@pytest.mark.soak(minutes=3)
def test_kill_a_region_with_one_click(program, folder, page, nodes=3):
    with playground(program, folder, nodes=nodes) as cluster:
        page.goto(cluster.url)
        click(page, "Kill us-east-1")
        region = page.locator("#diagram [data-region=us-east-1]")
        expect(region).to_contain_text("Down")
        expect(region).to_contain_text("stale")
        expect(page.locator("#problems")).to_contain_text("A drill is running")
        expect(page.locator("#next")).to_have_count(0)
        expect(page.locator("#drill")).to_contain_text("router moved to eu-west-1")
        click(page, "Open the report")
        expect(page.locator("header")).to_have_attribute("data-verdict", "passed")

        click(page, "← Back to the console")
        expect(page.locator("#reports")).to_contain_text("Passed")
        expect(page.locator("#health")).to_contain_text(NO_PROBLEMS)


@pytest.mark.soak(minutes=2)
def test_a_stopped_drill_undoes_its_fault(program, folder, page):
    with playground(program, folder) as cluster:
        page.goto(cluster.url + "drills")
        page.get_by_label("region-blackhole").check()
        click(page, "Review and start")
        confirm(page, "us-east-1", "Drill region-blackhole in us-east-1")
        expect(page.locator(".events")).to_contain_text("router moved")
        click(page, "Stop the drill")
        expect(page.locator("#state")).to_contain_text("Interrupted")
        until("the cluster is healthy", lambda: cluster.admin("status")["healthy"])


@pytest.mark.soak(minutes=2)
def test_evacuate_fail_back_and_list_stranded_writes(program, folder, page):
    with playground(program, folder) as cluster:
        cluster.create_global_table("music")
        page.goto(cluster.url + "drills")
        click(page, "Evacuate us-east-1")
        expect(page.locator(".command")).to_contain_text("meridian evacuate us-east-1 --yes --cluster")
        confirm(page, "eu-west-1", "Evacuate us-east-1")
        expect(page.get_by_role("alert")).to_contain_text("Nothing was changed")
        confirm(page, "us-east-1", "Evacuate us-east-1")
        expect(page.locator("#state")).to_contain_text("Done")

        def fail_back():
            click(page, "Overview")
            click(page, "Fail back to us-east-1")
            click(page, "Fail back to us-east-1")
            expect(page.locator("#state")).to_contain_text("Done")
            expect(page.locator("#health")).to_contain_text(NO_PROBLEMS)

        click(page, "Overview")
        expect(page.locator("#problems")).to_contain_text("us-east-1 has been evacuated")
        click(page, "Runbook")
        expect(page.locator("h1")).to_contain_text("Fail")
        fail_back()

        cluster.admin("fault", "start", "isolate", "--region", "us-east-1", "--for", "10m")
        put(cluster.endpoint(), "music", MARKUP)
        until("the region is Lost", lambda: cluster.admin("region", "fail", "us-east-1", "--force"))
        cluster.admin("fault", "stop")
        fail_back()
        click(page, "See the stranded writes")
        expect(page.locator("#stranded tbody")).to_contain_text(MARKUP)


@pytest.mark.soak(minutes=1)
def test_split_a_partition(program, folder, page):
    with playground(program, folder, regions=1) as cluster:
        create_table(cluster.endpoint(), "music")
        page.goto(cluster.url)
        page.goto(cluster.url + "table?table=music")
        expect(page.locator("#partitions")).to_contain_text("4000000000000000")
        click(page, "Split partition 16")
        confirm(page, "music", "Split partition 16 of music")
        expect(page.locator("#job")).to_contain_text("children")
        page.goto(cluster.url + "table?table=music")
        expect(page.locator("#partitions")).to_contain_text("2000000000000000")
        expect(page.locator("#partitions tbody tr")).to_have_count(5)


@pytest.mark.soak(minutes=2)
def test_drain_and_remove_a_node(program, folder, page):
    with playground(program, folder, regions=1, nodes=4) as cluster:
        create_table(cluster.endpoint(), "music")
        for verb, state in ("Drain", "Draining"), ("Remove", "Removed"):
            page.goto(cluster.url + "nodes")
            click(page, f"{verb} node 4")
            confirm(page, "node 4", f"{verb} node 4")
            expect(page.locator("#job")).to_contain_text(state)
        click(page, "Nodes")
        expect(page.locator("[data-node]")).to_have_count(3)
        cluster.process.terminate()
        expect(page.locator("#offline")).to_contain_text("stale")
        expect(page.locator("#health")).to_be_hidden()
