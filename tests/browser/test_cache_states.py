"""Tests that the cache view explains the MESI states, and marks those of a dead node."""

import pytest
from playwright.sync_api import expect

from mufakat_server.services.tools.launcher.commands.nodes import kill_nodes
from tests.browser.tools import check_on_all_screens
from tests.cluster.tools import ask

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.mark.nightly
def test_states_are_explained_and_the_copy_of_a_dead_node_is_marked(page, site):
    ask(site.port("cache3"), "/cache/put", {"key": "orphan", "val": 1})
    page.goto("/#/cache?prefix=orphan")
    legend = page.get_by_role("list", name="Legend").get_by_role("listitem")
    states = page.locator("table.grid .mesi")
    expect(states).to_have_text(["I", "I", "M"])
    expect(legend).to_contain_text(["M modified: the only", "E exclusive: the only", "S shared: ", "I invalid: no"])

    kill_nodes(site.surroundings, ("cache3",))
    try:
        expect(states.last).to_have_accessible_name("M: the node is unreachable, but still listed as a holder")
        expect(states.last).to_have_css("text-decoration-line", "line-through")
        expect(legend.last).to_contain_text("the node is unreachable")
        check_on_all_screens(page)
    finally:
        site.start("cache3")
        ask(site.port("cache1"), "/cache/delete", {"key": "orphan"})
