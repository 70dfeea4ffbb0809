"""Tests the dialogs of locks and keys while other clients change them."""

import re
from collections.abc import Iterator
from itertools import chain, repeat

import pytest
import redis
from playwright.sync_api import expect

from tests.browser.tools import check_on_all_screens, error_of, press, replace_responses
from tests.cluster.tools import Cluster, ask
from tests.redis_clients.work import redis_ports

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]


@pytest.fixture
def client(site: Cluster) -> Iterator[redis.Redis]:
    with redis.Redis("127.0.0.1", redis_ports(site)["cache1"]) as client:
        yield client
        client.delete("edited")


def test_forced_release_is_refused_if_the_lock_has_a_new_owner(page, site):
    port, dialog = site.port("node1"), page.get_by_role("dialog")
    ask(port, "/lock/acquire", {"key": "handed-over", "client_id": "first"})
    page.goto("/#/locks?key=handed-over")
    page.get_by_role("button", name="Force release").click()
    ask(port, "/lock/release", {"key": "handed-over", "client_id": "first"})
    expect(page.locator(".details")).to_contain_text("free")
    ask(port, "/lock/acquire", {"key": "handed-over", "client_id": "second", "ttl": 60})
    expect(page.locator(".details")).to_contain_text("second")

    dialog.get_by_role("button", name="Force release").click()

    expect(dialog.get_by_role("alert")).to_contain_text("the lock has a new holder. Nothing was released.")
    expect(dialog.get_by_role("listitem")).to_contain_text("first")
    expect(dialog.get_by_role("button", name="Force release")).to_be_disabled()
    assert ["second"] == [each["owner"] for each in ask(port, "/lock/status?key=handed-over")[1]["holders"]]
    check_on_all_screens(page)


@pytest.mark.parametrize("offset", [100, 9 * 8 << 20], ids=["small", "9 MiB"])
def test_bitmap_cannot_be_edited(page, client, offset):
    client.setbit("edited", offset, 1)
    page.goto("/#/cache?key=edited")

    expect(page.locator("pre")).to_be_visible()
    expect(page.get_by_role("button", name="Delete")).to_be_visible()
    expect(page.get_by_role("button", name="Edit")).to_have_count(0)


@pytest.mark.parametrize("options", [{}, {"ex": 3000}], ids=["lasting", "expiring"])
def test_edit_of_a_redis_key_changes_only_its_value(page, site, client, options):
    def metadata() -> dict:
        line = ask(site.port("cache1"), "/cache/line?key=edited")[1]
        return {
            "ends_at": client.pexpiretime("edited"),
            **{name: line[name] for name in ("evictable", "tags", "type")},
        }

    client.set("edited", "old", **options)
    before = metadata()
    page.goto("/#/cache?key=edited")
    press(page, "Edit", "Write if")
    expect(page.get_by_role("status")).to_have_text("Nothing was edited, so nothing was written.")

    page.get_by_role("button", name="Edit").click()
    page.get_by_label("Value, as JSON").fill("new")
    page.get_by_role("button", name="Write if").click()
    expect(page.get_by_role("alert")).to_contain_text("This is not valid JSON.")
    check_on_all_screens(page)
    page.get_by_label("Value, as JSON").fill('"new"')
    page.get_by_role("button", name="Write if").click()

    expect(page.locator("pre")).to_have_text('"new"')
    assert (b"new", before) == (client.get("edited"), metadata())


def test_edit_shows_the_expiry_of_the_version_that_it_writes(page, site, client):
    client.set("edited", "earlier", ex=500)
    earlier = ask(site.port("cache1"), "/cache/line?key=edited")
    replace_responses(
        page, lambda _, name, body: earlier if (name, body) == ("cache.line", {"key": "edited"}) else None
    )
    client.set("edited", b"\xff\x00")
    page.goto("/#/cache?key=edited")
    expect(page.locator(".facts")).to_contain_text("min")
    page.get_by_role("button", name="Edit").click()

    expect(page.get_by_label("Expires in, seconds")).to_have_value("")
    page.get_by_label("Expires in, seconds").fill("500")
    page.get_by_role("button", name="Write if").click()

    expect(page.get_by_role("status")).to_contain_text("Written as version")
    assert (b"\xff\x00", True) == (client.get("edited"), 0 < client.ttl("edited") <= 500)


def test_absent_key_is_created_only_while_it_is_absent(page, client):
    page.goto("/#/cache?key=edited")
    page.get_by_role("button", name="Edit").click()
    page.get_by_label("Value, as JSON").fill('"mine"')
    client.set("edited", "theirs")

    page.get_by_role("button", name="Write if it is still absent").click()

    expect(page.get_by_role("alert")).to_contain_text("Nothing was written.")
    assert b"theirs" == client.get("edited")


def test_changing_counter_can_be_deleted_whatever_its_value_is(page, client):
    delete = page.get_by_role("dialog").get_by_role("button", name="Delete")
    client.incr("edited")
    page.goto("/#/cache?key=edited")
    page.get_by_role("button", name="Delete").click()
    client.incr("edited")
    delete.click()
    expect(page.get_by_role("alert")).to_contain_text("Nothing was deleted. Tick the box")
    assert 3 == client.incr("edited")

    page.get_by_label("Delete it whatever its value is now").check()
    delete.click()

    expect(page.get_by_role("status")).to_have_text("Deleted.")
    assert not client.exists("edited")


def test_request_can_be_repeated_after_a_temporary_error(page, client):
    errors = [error_of("no_leader")]
    replace_responses(page, lambda node, name, body: errors[0] if name == "cache.delete" and errors else None)
    client.set("edited", 1)
    page.goto("/#/cache?key=edited")
    press(page, "Delete")
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text(re.compile("no leader.*Try again later"))
    errors.clear()

    page.get_by_role("dialog").get_by_role("button", name="Delete").click()

    expect(page.get_by_role("status")).to_have_text("Deleted.")


def test_later_errors_do_not_hide_that_an_attempt_may_have_run(page, client):
    reasons = chain(["outcome_unknown"], repeat("no_leader"))
    replace_responses(page, lambda node, name, body: error_of(next(reasons)) if name == "cache.delete" else None)
    client.set("edited", 1)
    page.goto("/#/cache?key=edited")
    dialog = page.get_by_role("dialog")
    press(page, "Delete")
    expect(dialog.get_by_role("alert")).to_contain_text(re.compile("no leader.*Check the result"))
    reasons = repeat("overloaded")

    dialog.get_by_role("button", name="Delete").click()

    expect(dialog.get_by_role("alert")).to_contain_text(re.compile("too busy.*Check the result"))


def test_dialog_shows_the_outcome_if_its_list_is_gone(page, client):
    client.set("edited", 1)
    page.goto("/#/cache?key=edited")
    page.get_by_role("button", name="Delete").click()
    page.goto("/#/cache?key=user:1")
    expect(page.locator("#details")).to_have_text("user:1")

    page.get_by_role("dialog").get_by_role("button", name="Delete").click()

    expect(page.get_by_role("dialog").get_by_role("status")).to_have_text("Deleted.")
    expect(page.locator(".details .done")).to_have_count(0)
    assert (0, 1) == (client.exists("edited"), client.exists("user:1"))
