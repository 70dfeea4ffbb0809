"""Tests the tabs for the largest keys and the slow log, and the page of a token that is revoked."""

import pytest
import redis
from playwright.sync_api import expect

from tests.browser.tools import SCRIPT, check_on_all_screens, replace_responses
from tests.cluster.tools import running_cluster
from tests.redis_clients.work import redis_ports

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]


def test_slow_command_of_a_large_key_is_shown_as_text(page, site):
    key = f"large:{SCRIPT}"
    with redis.Redis("127.0.0.1", redis_ports(site)["cache2"], client_name="<b>billing") as client:
        client.config_set("slowlog-log-slower-than", 0)
        client.rpush(key, "x" * 500_000, b"\xff", "")
        client.config_set("slowlog-log-slower-than", 100_000)

        page.goto("/#/cache")
        page.get_by_role("link", name="Slow log").click()
        row = page.get_by_role("row").filter(has_text="RPUSH")
        for shown in (key, "more bytes", '\\xff ""', "<b>billing", "cache2"):
            expect(row).to_contain_text(shown)
        expect(page.get_by_text("The threshold is 100 ms on cache1, cache2, cache3.")).to_be_visible()
        check_on_all_screens(page)

        page.get_by_role("link", name="Largest keys").click()
        page.get_by_label("Begins with").fill("large:")
        expect(page.get_by_text("1 key scanned")).to_be_visible()
        expect(page.locator("tbody tr")).to_contain_text(key)
        check_on_all_screens(page)
        client.delete(key)
        page.get_by_role("button", name="Scan again").click()
        expect(page.get_by_text("Nothing is cached with this prefix")).to_be_visible()


def test_largest_keys_of_several_requests_are_merged(page):
    def respond(node, name, body):
        if name != "cache.largest":
            return None
        sizes, following = ({"c": 20}, None) if "after" in body else ({"a": 30, "b": 10}, "b")
        rows = [{"key": key, "type": "string", "bytes": size} for key, size in sizes.items()]
        return 200, {"ok": True, "largest": rows, "scanned": len(rows), "next": following}

    replace_responses(page, respond)
    page.goto("/#/cache?tab=largest")

    expect(page.get_by_role("rowheader")).to_have_text(["a", "c", "b"])
    expect(page.get_by_text("3 keys scanned")).to_be_visible()


def test_page_asks_for_a_token_again_when_its_token_is_revoked(page, tmp_path):
    path = tmp_path / "tokens"
    path.write_text("admin:token-of-admin\nreader:token-of-reader\n")
    with running_cluster(tmp_path, {"MUFAKAT_AUTH_TOKENS_FILE": str(path)}) as cluster:
        page.goto(f"http://127.0.0.1:{cluster.port('node1')}/#/cache?tab=largest")
        page.get_by_label("Token").fill("token-of-reader")
        page.get_by_role("button", name="Show the cluster").click()
        expect(page.get_by_text("0 keys scanned")).to_be_visible()

        path.write_text("admin:token-of-admin\n")

        expect(page.get_by_text("This token is unknown.")).to_be_visible(timeout=30_000)
        expect(page.get_by_text("0 keys scanned")).to_be_hidden()
        page.goto("about:blank")
