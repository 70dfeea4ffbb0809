"""Tests the web page with a token that is limited to prefixes."""

import pytest
from playwright.sync_api import expect

from tests.browser.tools import check_on_all_screens
from tests.cluster.tools import ask, running_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

TOKENS = "admin:token-of-admin,admin prefix=orders: prefix=shop- token=token-of-orders"


def test_page_shows_only_the_names_of_the_token_and_no_error(page, tmp_path):
    with running_cluster(tmp_path, {"MUFAKAT_AUTH_TOKENS": TOKENS}) as cluster:
        port, headers = cluster.port("node1"), {"Authorization": "Bearer token-of-admin"}
        for name in ("orders:one", "billing:one"):
            ask(port, "/lock/acquire", {"key": name, "client_id": "c"}, headers=headers)
            ask(port, "/queue/push", {"queue": name, "payload": 1}, headers=headers)
            ask(port, "/cache/put", {"key": name, "val": 1}, headers=headers)
        page.goto(f"http://127.0.0.1:{port}/")
        page.get_by_label("Token").fill("token-of-orders")
        page.get_by_role("button", name="Show the cluster").click()
        expect(page.get_by_text("only names that begin with orders: or shop-.")).to_be_visible()

        for view in ("locks", "queues", "search?text=one", "cache"):
            page.goto(f"http://127.0.0.1:{port}/#/{view}")
            expect(page.get_by_role("link", name="orders:one").first).to_be_visible()
            expect(page.locator("main")).not_to_contain_text("billing")
            expect(page.get_by_role("alert")).to_have_count(0)
        page.get_by_role("link", name="History of shop-*").click()
        expect(page.get_by_text("Recording has just begun")).to_be_visible()
        check_on_all_screens(page)

        page.goto(f"http://127.0.0.1:{port}/#/admin?show=members")
        expect(page.get_by_role("row", name="node3")).to_be_visible()
        expect(page.get_by_role("button", name="Remove")).to_have_count(0)
        page.get_by_role("link", name="Connections").click()
        expect(page.get_by_text("with the role admin and without prefixes")).to_be_visible()
        page.goto("about:blank")
