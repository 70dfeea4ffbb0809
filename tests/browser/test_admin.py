"""Tests the administration tabs for nodes, limits and members."""

import re
from datetime import datetime, timedelta

import pytest
from playwright.sync_api import Locator, Page, expect

from mufakat_server.services.base.version import VERSION
from mufakat_server.services.tools.launcher.commands.nodes import stop_nodes
from tests.browser.tools import (
    check_on_all_screens,
    edit_bodies,
    error_of,
    give_role,
    replace_responses,
    rewrite_responses,
)
from tests.cluster.tools import ask

pytestmark = [pytest.mark.cluster, pytest.mark.long]

DAY_SECONDS = 86_400


def row_of(within: Page | Locator, name: str) -> Locator:
    return within.get_by_role("row", name=re.compile(rf"^{name}\b"))


@pytest.mark.nightly
def test_nodes_show_their_release_and_when_their_certificates_expire(page):
    certificates = f'"certificates":{{"clients":{3.5 * DAY_SECONDS},"peers":-60}}'
    rewrite_responses(
        page, lambda text: text.replace('"certificates":{}', certificates) if '"id":"queue2"' in text else text
    )
    page.goto("/")
    page.get_by_role("link", name="Admin").click()

    expect(row_of(page, "cache3")).to_contain_text(VERSION)
    expect(row_of(page, "cache3")).to_contain_text("no TLS")
    day = (datetime.now().astimezone() + timedelta(days=3.5)).date()
    expect(row_of(page, "queue2")).to_contain_text(
        re.compile(rf"clients: {day} \S+ UTC\S* in 3 d 12 h\s*peers: .* expired")
    )
    check_on_all_screens(page)


@pytest.mark.nightly
def test_node_that_cannot_use_its_data_does_not_count_as_healthy(page):
    def without_its_group(body):
        if body.get("id") == "queue2" and "groups" in body:
            body.update(groups={}, not_ready={"queue": "its data is damaged"})

    edit_bodies(page, without_its_group)
    page.goto("/")

    expect(page.get_by_role("status").first).to_have_text("queue2 cannot use the data on disk.")
    expect(page.get_by_role("cell", name="queue2: Its data is damaged.")).to_be_visible()
    page.goto("/#/admin?show=members")
    expect(page.get_by_role("region", name="Queues")).to_contain_text("If one more voter fails, the service stops.")


@pytest.mark.nightly
def test_eviction_policy_can_be_changed(page):
    page.goto("/#/admin?show=limits")
    cache, dialog = page.get_by_role("region", name="Cache"), page.get_by_role("dialog")
    for policy in ("noeviction", "copies-lru"):
        cache.get_by_role("button", name="Change policy").click()
        dialog.get_by_role("combobox").select_option(policy)
        dialog.get_by_role("button", name="Change policy").click()

        expect(cache).to_contain_text(f"Eviction policy: {policy}.")


def test_limit_shows_its_usage_and_can_be_changed_and_reset(page, site):
    def limit() -> dict:
        return ask(site.port("queue1"), "/admin/limits")[1]["groups"]["queue"]["bytes_max"]

    page.goto("/#/admin?show=limits")
    queues, dialog = page.get_by_role("region", name="Queues"), page.get_by_role("dialog")
    expect(row_of(queues, "queues_max")).to_contain_text(re.compile(r"[1-9]\d* \(.* %\)\s*10,000"))

    row_of(queues, "bytes_max").get_by_role("button", name="Change").click()
    dialog.get_by_label("Unit").select_option("B")
    expect(dialog).to_contain_text("is above this limit")
    dialog.get_by_role("button", name="Change limit").click()
    expect(dialog.get_by_role("alert")).to_have_text("The limit must be from 1.0 MiB to 1.0 TiB.")
    dialog.get_by_label("Unit").select_option("MiB")
    dialog.get_by_label("New limit").fill("700")
    dialog.get_by_role("button", name="Change limit").click()
    expect(queues.get_by_role("status")).to_have_text("The limit bytes_max is now 700 MiB.")
    assert limit()["value"] == 700 << 20

    row_of(queues, "bytes_max").get_by_role("button", name="Change").click()
    dialog.get_by_label("New limit").fill("")
    dialog.get_by_role("button", name="Change limit").click()
    expect(queues.get_by_role("status")).to_contain_text("2.0 GiB")
    assert limit()["value"] == limit()["default"]


@pytest.mark.nightly
def test_refused_group_does_not_hide_the_limits_of_the_others(page):
    replace_responses(page, lambda node, name, body: error_of("forbidden") if body.get("group") == "lock" else None)
    page.goto("/#/admin?show=limits")

    expect(page.get_by_role("alert")).to_contain_text("Your token does not allow this.")
    expect(row_of(page, "queues_max")).to_be_visible()


@pytest.mark.nightly
def test_reader_can_look_but_is_offered_no_change(page):
    give_role(page, "reader")
    for tab, shown in (("members", "queue3"), ("backups", "Last complete"), ("limits", "needs a token")):
        page.goto(f"/#/admin?show={tab}")

        expect(page.get_by_role("main")).to_contain_text(shown)
        expect(page.get_by_role("main").get_by_role("button")).to_have_count(0)


def add_member(page: Page, node_id: str, address: str) -> None:
    """Fills in the open dialog and confirms it."""
    page.get_by_label("Node id").fill(node_id)
    page.get_by_label("Address").fill(address)
    page.get_by_role("button", name="Add member").click()


def test_member_is_removed_and_added_after_a_dialog_that_states_the_quorum(page, site):
    """The page's node does not host the group. The member is the leader, which is the slowest case."""
    member = site.leader("cache")
    address = f"127.0.0.1:{site.port(member)}"
    page.goto("/#/admin?show=members")
    cache, dialog = page.get_by_role("region", name="Cache"), page.get_by_role("dialog")
    expect(cache).to_contain_text("3 voters, and a majority is 2. The service survives the loss of 1 voter.")

    row_of(cache, member).get_by_role("button", name="Remove").click()
    expect(dialog).to_contain_text("Afterwards: 2 voters, and a majority is 2. If one more voter fails, the service")
    dialog.get_by_role("button", name=f"Remove {member}").click()
    expect(cache.get_by_role("status")).to_contain_text(f"{member} is removed.", timeout=15_000)
    expect(row_of(cache, member)).to_be_hidden()

    cache.get_by_role("button", name="Add a member").click()
    expect(dialog).to_contain_text("Once it votes: 3 voters, and a majority is 2.")
    add_member(page, member, "no port")
    expect(dialog.get_by_role("alert")).to_contain_text("The address is not valid")
    add_member(page, "cache9", f"127.0.0.1:{site.port(site.leader('cache'))}")
    expect(dialog.get_by_role("alert")).to_contain_text("which is already a member. Use another address for cache9")
    add_member(page, member, address)
    expect(cache.get_by_role("status")).to_contain_text(f"{member} is added.")
    expect(row_of(cache, member)).to_contain_text(re.compile("voter|leader"), timeout=15_000)
    site.start(member)


@pytest.mark.nightly
def test_removal_that_would_end_the_majority_is_announced_and_refused(page, site):
    stop_nodes(site.surroundings, ["cache3"])
    try:
        page.goto("/#/admin?show=members")
        expect(row_of(page, "cache3")).to_contain_text("does not respond")
        row_of(page, "cache2").get_by_role("button", name="Remove").click()
        dialog = page.get_by_role("dialog")
        expect(dialog).to_contain_text("cache3 does not respond. Too few voters respond for a majority.")
        check_on_all_screens(page)

        dialog.get_by_role("button", name="Remove cache2").click()

        expect(dialog.get_by_role("alert")).to_contain_text("start cache3, or remove it first", timeout=15_000)
    finally:
        site.start("cache3")
