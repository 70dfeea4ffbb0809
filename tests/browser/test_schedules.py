"""Tests how the web page shows paused and declared schedules."""

import pytest
from playwright.sync_api import expect

from tests.cluster.tools import ask

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def test_pause_and_declaration_of_a_schedule_are_shown(page, site):
    port, named = site.port("queue1"), {"name": "declared:f", "queue": "declared"}
    ask(port, "/queue/schedule", named | {"payload": 1, "every": 90_000, "declared": True})
    ask(port, "/queue/schedule/pause", named)
    page.goto("/#/queues?show=schedules")
    row = page.get_by_role("row", name="declared:f")
    expect(row).to_contain_text("paused")

    row.get_by_role("button", name="Delete").click()

    expect(page.get_by_role("dialog")).to_contain_text("it returns within minutes")
    page.get_by_role("button", name="Delete schedule").click()
    expect(row).to_have_count(0)
