"""Tests that the cluster view is true, explains itself, and keeps all groups on a laptop's screen."""

from typing import Any

import pytest
from playwright.sync_api import expect

from mufakat_server.services.tools.launcher.commands.nodes import kill_nodes
from tests.browser.tools import LAPTOP, check_on_all_screens, edit_bodies
from tests.services.operations.overload_reports import overloaded

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.mark.nightly
def test_follower_that_was_polled_later_does_not_seem_ahead_of_its_leader(page):
    def edit(body: dict[str, Any]) -> None:
        if "not_ready" in body and (known := body["groups"].get("queue")):
            index = 7_001 if known["role_name"] == "leader" else 7_005
            known.update(commit_index=index, applied_index=index)

    edit_bodies(page, edit)
    page.goto("/")
    expect(page.get_by_role("status").first).to_contain_text("All 9 nodes answer")

    queues = page.get_by_role("region", name="Queues")
    expect(queues.get_by_text("7,00")).to_have_text(["committed up to entry 7,005"])


@pytest.mark.nightly
def test_legends_have_the_colours_of_both_timelines(page):
    page.goto("/")
    expect(page.locator(".lane .span").first).to_be_attached()
    expect(page.locator("svg.strip rect.leader").first).to_be_attached()

    def styles(selector: str, name: str) -> set[str]:
        return set(page.locator(selector).evaluate_all(f"(all) => all.map((each) => getComputedStyle(each).{name})"))

    roles = "[aria-label='Legend of the last two minutes'] .swatch"
    assert styles("svg.strip rect:not(.unknown)", "fill") <= styles(roles, "backgroundColor")
    # The state "lost" shows the lane's own background.
    assert styles(".lane .span:not(.lost)", "background") <= styles("figure .swatch", "background")
    expect(page.get_by_role("list", name="Legend of the timeline")).to_contain_text("leader, but writes still wait")


@pytest.mark.nightly
def test_outage_has_a_remedy_and_no_message_pushes_a_node_off_a_laptop_screen(page, site):
    def edit(body: dict[str, Any]) -> None:
        if "not_ready" in body:
            body.update(overloaded(9000))

    edit_bodies(page, edit)
    page.set_viewport_size(LAPTOP)
    page.goto("/")
    expect(page.get_by_role("status").first).to_contain_text("All 9 nodes answer")
    killed = (site.leader("queue"), "cache1", "cache2")

    kill_nodes(site.surroundings, killed)
    try:
        outage = page.locator(".summary.bad")
        expect(page.locator("tr.gone")).to_have_count(3)
        expect(page.locator(".takeover", has_text="Queues")).to_be_visible()
        expect(outage).to_contain_text("Cache: no leader.")
        expect(outage).to_contain_text("once a majority of its nodes can reach each other. Start each stopped node")
        commands = ["make start NODE=cache1", "mufakat start cache1", "docker compose start cache1"]
        expect(outage.locator("code")).to_have_text(commands)
        for shown in (outage, *(page.get_by_role("region", name=name) for name in ("Locks", "Queues", "Cache"))):
            expect(shown).to_be_in_viewport(ratio=0.99)
        check_on_all_screens(page)
    finally:
        site.start(*killed)
