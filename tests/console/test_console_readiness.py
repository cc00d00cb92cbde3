"""The console's page of `admin readiness`."""

import pytest
from playwright.sync_api import expect

from support.console import REGIONS, playground
from support.meridian import create_table, insist, until

HOME, AWAY = REGIONS[:2]


@pytest.mark.soak(minutes=1)
def test_the_loss_of_each_region_is_predicted(program, folder, page, screenshots=""):
    with playground(program, folder, regions=2) as cluster:
        cluster.create_global_table("orders")
        create_table(cluster.endpoint(), "local")
        until("the table has a write region", lambda: cluster.admin("table", "move", "orders", "--to", HOME))
        insist(cluster.endpoint(), "UpdateTable", {"TableName": "orders", "DeletionProtectionEnabled": True})
        page.goto(cluster.url)
        with page.expect_navigation():
            page.get_by_role("link", name="Readiness", exact=True).click()

        # Neither of two nodes has the majority that the policy `auto` needs.
        expect(page.locator(f"[data-region={HOME}]")).to_contain_text("Not ready")
        expect(page.locator("#loss h2")).to_have_text(f"Loss of {HOME}")
        expect(page.locator("#loss table")).to_contain_text(AWAY)
        orders = page.locator("[data-table=orders]")
        expect(orders).to_contain_text("Needs operator")
        expect(orders).to_contain_text(f"meridian admin region fail {HOME} --without-majority")
        expect(page.locator("[data-table=local]")).to_contain_text("only copy")
        expect(page.locator("#protections")).to_contain_text("deletion protection")
        expect(page.locator("#capacity")).to_contain_text("an estimated")
        page.screenshot(path=f"{screenshots or folder}/readiness.png", full_page=True)

        with page.expect_navigation():
            page.get_by_role("link", name=AWAY, exact=True).click()
        expect(page.locator("#loss h2")).to_have_text(f"Loss of {AWAY}")
        expect(orders).to_contain_text("Unaffected")

        page.goto(page.url.replace(AWAY, "%3Cb%3Emars"))
        expect(page.get_by_role("alert")).to_contain_text("There is no such region")
