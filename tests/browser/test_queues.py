"""Tests the queue views of the web page: consumers, settings, message groups and schedules."""

import re

import pytest
from playwright.sync_api import expect

from tests.browser.conftest import accessibility_violations
from tests.cluster.tools import ask, wait_raised

pytestmark = [pytest.mark.cluster, pytest.mark.long]

SIZES = pytest.mark.parametrize(("scheme", "width"), [("light", 1280), ("dark", 390)])


@SIZES
def test_each_consumer_is_shown_with_its_messages(page, site, scheme, width):
    """Each message links to its payload."""
    queue, name = site.port("queue1"), f"taken-{width}"
    wait_raised(queue)
    for number in range(4):
        ask(queue, "/queue/push", {"queue": name, "payload": {"number": number}})
    ask(queue, "/queue/deq", {"queue": name, "consumer": "worker-1", "max": 2, "visibility": 900})
    ask(site.port("queue2"), "/queue/deq", {"queue": name, "consumer": "worker-2", "visibility": 600})
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": width, "height": 800})

    page.goto(f"/#/queues?queue={name}")
    page.get_by_role("link", name="Consumers").click()

    first = page.locator("tbody").filter(has_text="worker-1 via queue1")
    expect(first).to_contain_text("2 messages")
    expect(first.get_by_role("link")).to_have_count(2)
    expect(first).to_contain_text("14 min")
    expect(page.locator("tbody").filter(has_text="worker-2 via queue2")).to_contain_text("1 message")
    assert accessibility_violations(page) == {}
    first.get_by_role("link").last.click()
    expect(page.get_by_text('{"number":1}')).to_be_visible()


@SIZES
def test_setting_is_changed_after_a_dialog_that_explains_it(page, site, scheme, width):
    """The other settings stay unchanged."""
    queue, name = site.port("queue1"), f"set-{width}"
    ask(queue, "/queue/push", {"queue": name, "payload": 1})
    _, before = ask(queue, f"/queue/stats?queue={name}")
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": width, "height": 800})
    page.goto(f"/#/queues?queue={name}&state=settings")
    button = page.get_by_role("button", name="Change settings")
    expect(button).to_be_disabled()
    assert accessibility_violations(page) == {}

    page.get_by_role("spinbutton", name="Time to acknowledge").fill("90")
    button.click()
    question = page.get_by_role("dialog")
    expect(question).to_contain_text("Time to acknowledge, seconds: 30 s → 90 s. Then a message comes back")
    question.get_by_role("button", name="Change").click()

    expect(page.get_by_text("The settings are changed.")).to_be_visible()
    _, after = ask(queue, f"/queue/stats?queue={name}")
    assert after["settings"] == before["settings"] | {"visibility": 90}


def test_invalid_setting_shows_the_error_and_stays_unchanged(page, site):
    ask(site.port("queue1"), "/queue/push", {"queue": "odd", "payload": 1})
    page.goto("/#/queues?queue=odd&state=settings")
    page.get_by_role("spinbutton", name="Time to acknowledge").fill("0")
    page.get_by_role("button", name="Change settings").click()
    question = page.get_by_role("dialog")
    question.get_by_role("button", name="Change").click()

    expect(question.get_by_role("alert")).to_contain_text("visibility")
    question.get_by_role("button", name="Cancel").click()
    expect(page.get_by_text("now 30 s")).to_be_visible()


def test_reader_sees_the_settings_but_cannot_change_them(page):
    def connect(socket):
        server = socket.connect_to_server()
        server.on_message(lambda text: socket.send(text.replace('"role":null', '"role":"reader"')))

    page.route_web_socket("**/stream*", connect)
    page.goto("/#/queues?queue=anything&state=settings")

    expect(page.get_by_role("spinbutton", name=re.compile("^Deliveries"))).to_be_disabled()
    expect(page.get_by_role("button", name="Change settings")).to_be_hidden()


@SIZES
def test_message_that_waits_for_its_message_group_is_shown_and_can_be_cancelled(page, site, scheme, width):
    queue, name = site.port("queue1"), f"steps-{width}"
    wait_raised(queue)
    for payload in ("first", "second"):
        ask(queue, "/queue/push", {"queue": name, "payload": payload, "group": "customer-7"})
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": width, "height": 800})

    page.goto(f"/#/queues?queue={name}")
    expect(page.get_by_text("Waiting for another one of the same group: 1.")).to_be_visible()
    expect(page.get_by_text("group customer-7")).to_have_count(2)
    assert accessibility_violations(page) == {}
    page.get_by_role("checkbox", name=re.compile(r"Choose \d")).last.check()
    page.get_by_role("button", name="Cancel the 1 chosen").click()
    page.get_by_role("button", name="Cancel messages").click()

    expect(page.get_by_text("1 message cancelled.")).to_be_visible()
    assert ask(queue, f"/queue/stats?queue={name}")[1]["purged_total"] == 1


@SIZES
def test_schedule_is_shown_and_can_be_ended(page, site, scheme, width):
    queue, name = site.port("queue1"), f"weekly-{width}"
    wait_raised(queue)
    said = {"name": name, "queue": "reports", "payload": 1, "cron": "0 8 * * MON", "zone": "Europe/Berlin"}
    ask(queue, "/queue/schedule", said)
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": width, "height": 800})

    page.goto("/#/queues")
    page.get_by_role("link", name="Schedules").click()
    row = page.get_by_role("row", name=name)
    expect(row).to_contain_text("0 8 * * MON Europe/Berlin")
    expect(row).to_contain_text("08:00")
    assert accessibility_violations(page) == {}
    row.get_by_role("button", name="End").click()
    page.get_by_role("button", name="End schedule").click()

    expect(row).to_have_count(0)
