"""Tests the page if one of its scripts cannot be loaded."""

import pytest
from playwright.sync_api import expect

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def test_page_advises_a_reload_if_a_script_is_lost(page):
    page.route("**/election_timeline.js", lambda route: route.abort(), times=1)
    advice = page.get_by_text("If this text stays, reload the page.")

    page.goto("/")
    expect(advice).to_be_visible()

    page.reload()
    expect(page.get_by_role("navigation", name="Views")).to_be_visible()
    expect(advice).to_have_count(0)
