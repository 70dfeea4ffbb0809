"""Tests that "Try it" harms nothing by accident."""

import re

import pytest
from playwright.sync_api import expect

from mufakat_server.services.operations.catalogue import OPERATIONS
from tests.cluster.tools import ask

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

#: The writes that are sent without a question.
ADDING = {"lock.acquire", "queue.enq", "queue.push"}


def test_double_click_sends_one_message(page, site):
    """The second click comes after the response, so a button that is only disabled meanwhile would fail."""
    page.goto("/#/try?operation=queue.push")
    page.get_by_role("textbox", name="queue").first.fill("clicked-twice")
    send = page.get_by_role("button", name="Send")
    send.hover()

    for click_count in (1, 2):
        page.mouse.down(click_count=click_count)
        page.mouse.up(click_count=click_count)
        expect(page.get_by_role("status")).to_contain_text("msg_id")
        expect(send).to_be_enabled()

    assert 1 == ask(site.port("queue1"), "/queue/delete", {"queue": "clicked-twice"})[1]["purged"]


def test_prefilled_settings_need_a_confirmation_and_name_no_real_queue(page, site):
    port = site.port("queue1")
    before = ask(port, "/queue/stats?queue=jobs")[1]["settings"]
    page.goto("/#/try?operation=queue.config")

    page.get_by_role("button", name="Send").click()
    expect(page.get_by_role("dialog")).to_contain_text('"queue": "try-it-jobs"')
    assert not ask(port, "/queue/stats?queue=try-it-jobs")[1]["exists"]
    page.get_by_role("button", name="Send queue.config").click()

    expect(page.get_by_role("status")).to_contain_text("200")
    assert before == ask(port, "/queue/stats?queue=jobs")[1]["settings"]
    assert ask(port, "/queue/delete", {"queue": "try-it-jobs"})[1]["deleted"]


def test_every_write_asks_first_unless_it_only_adds_and_no_example_names_real_data(page):
    page.goto("/#/try")
    expect(page.get_by_role("button", name="Send")).to_be_visible()
    listed = page.get_by_role("navigation", name="Operations").get_by_role("link").all_inner_texts()
    writes = [
        each for each in OPERATIONS if each.name in listed and each.at.method == "POST" and each.right != "reader"
    ]
    assert len(writes) > 30

    for operation in writes:
        page.goto(f"/#/try?operation={operation.name}")
        expect(page.locator("#operation")).to_have_text(operation.name)
        asks = page.get_by_role("button", name="Send").get_attribute("aria-haspopup")
        assert bool(asks) == (operation.name not in ADDING), operation.name
        body = re.search("-d '?(.*?)'?$", page.locator("pre.call").inner_text())[1]
        pairs = re.findall(
            r'(?<!"val":{)"(key|queue|name|tag|msg_id|move_id|keys|tags|delete|msg_ids)":\[?("[^"]*"|\d+)', body
        )
        assert [] == [pair for pair in pairs if not re.match('"try-it-|"0"', pair[1])], operation.name
