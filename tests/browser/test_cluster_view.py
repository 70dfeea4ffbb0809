"""Tests that the cluster view is true, explains itself, and keeps all groups on a laptop's screen."""

from typing import Any

import pytest
from playwright.sync_api import expect

from tests.browser.tools import edit_bodies

pytestmark = [pytest.mark.cluster, pytest.mark.long]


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
