"""Tests how the page shows tracebacks and other user text with several lines."""

import json
import traceback

import pytest
from playwright.sync_api import expect

from mufakat_server.services.queue.local.loading import unreadable_error
from tests.browser.tools import SCRIPT, check_on_all_screens, reject
from tests.cluster.tools import ask

pytestmark = [pytest.mark.cluster, pytest.mark.long]

ERROR = f"ValueError: no such address: {SCRIPT}"
FRAME = '  File "/srv/shop/mailer/sending.py", line 41, in send\n    server.deliver(message.payload["to"])\n'
TRACEBACK = f"Traceback (most recent call last):\n{FRAME * 4}{ERROR}\nCheck the address book."


@pytest.mark.nightly
def test_many_dead_letters_fit_on_a_laptop_and_expand_to_their_traceback(page, site, request):
    # Another test of the shared cluster needs its own queue to have the most dead letters.
    request.addfinalizer(lambda: ask(site.port("queue1"), "/queue/delete", {"queue": "tracebacks"}))
    reject(site.port("queue1"), "tracebacks", 20, TRACEBACK)
    page.set_viewport_size({"width": 1366, "height": 768})
    page.goto("/#/queues?queue=tracebacks")
    reasons = page.get_by_role("cell", name=ERROR)

    expect(reasons.nth(14)).to_be_in_viewport(ratio=0.99)
    assert page.get_by_role("group", name="Messages").bounding_box()["width"] > 900
    reasons.first.click()

    assert page.locator("pre").first.inner_text() == TRACEBACK
    expect(page.locator("main img")).to_have_count(0)
    check_on_all_screens(page)


@pytest.mark.nightly
@pytest.mark.parametrize("width", [390])
def test_java_stack_trace_fits_a_phone_and_shows_its_control_characters(page, site):
    reject(site.port("queue1"), "java", 1, "java.io.IOException: \x1b\u202e\r\n\tat " + "shop." * 50)
    page.goto("/#/queues?queue=java")
    expect(page.get_by_role("cell", name="java.io.IOException")).not_to_contain_text("shop")

    page.get_by_role("button", name="Details of").press("Enter")

    assert page.locator("pre").first.inner_text() == "java.io.IOException: \\u001b\\u202e\n\tat " + "shop." * 50
    assert page.get_by_role("group", name="Messages").evaluate("list => list.scrollWidth <= list.clientWidth")


@pytest.mark.nightly
def test_strings_in_json_have_line_breaks_and_can_still_be_copied(page, site):
    value = {"log": "one\ntwo\nthree", "path": "C:\\new"}
    ask(site.port("cache1"), "/cache/put", {"key": "lines", "val": value})
    page.goto("/#/cache?key=lines")

    assert json.loads(page.locator("pre").inner_text()) == value
    first, second = (each.bounding_box()["y"] for each in page.locator("pre .break").all())
    assert first < second

    ask(site.port("cache1"), "/cache/put", {"key": "lines", "val": TRACEBACK})
    expect(page.locator("pre")).to_have_js_property("innerText", TRACEBACK)


def test_headline_of_an_exception_group_is_its_inner_exception(page):
    with pytest.raises(ValueError, match="invalid literal") as inner:
        int("x")
    with pytest.raises(ExceptionGroup) as group:
        raise ExceptionGroup("unhandled errors in a TaskGroup", [inner.value])
    text = "".join(traceback.format_exception(group.value))
    page.goto("/livez")

    headline = page.evaluate("async (text) => (await import('/web/page/shared/long_text.js')).headline(text)", text)

    assert f"ValueError: {inner.value}" == headline


def test_a_lost_payload_is_not_explained_as_a_failed_disk(page):
    error = unreadable_error(7, "This page cannot be shown.")
    page.goto("/livez")

    explain = "async (error) => (await import('/web/page/shared/error_messages.js')).explain(error)"
    refused = {"reason": error.reason, "message": error.detail, "body": error.facts}

    assert page.evaluate(explain, refused) == error.detail
