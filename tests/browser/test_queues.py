"""Tests the queue views of the web page: consumers, settings, message groups, schedules and dead letters."""

import re
from collections import Counter

import pytest
from playwright.sync_api import expect

from tests.browser.tools import (
    SCREENS,
    accessibility_violations,
    check_on_all_screens,
    edit_bodies,
    give_role,
    press,
    reject,
)
from tests.cluster.tools import ask, call, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

#: More dead letters than other tests leave behind, so that this queue is sorted first.
DEAD = 12


@SCREENS
def test_each_consumer_is_shown_with_its_messages(page, site, width):
    """Each message links to its payload."""
    queue, name = site.port("queue1"), f"taken-{width}"
    for number in range(4):
        ask(queue, "/queue/push", {"queue": name, "payload": {"number": number}})
    ask(queue, "/queue/deq", {"queue": name, "consumer": "worker-1", "max": 2, "visibility": 900})
    ask(site.port("queue2"), "/queue/deq", {"queue": name, "consumer": "<i>worker-2", "visibility": 600})

    page.goto(f"/#/queues?queue={name}&state=in_flight")
    expect(page.get_by_role("cell", name="<i>worker-2 via queue2")).to_be_visible()
    page.get_by_role("link", name="Consumers").click()

    first = page.locator("tbody").filter(has_text="worker-1 via queue1")
    expect(first).to_contain_text("2 messages")
    expect(first.get_by_role("link")).to_have_count(2)
    expect(first).to_contain_text(re.compile("1[45] min"))
    expect(page.locator("tbody").filter(has_text="<i>worker-2 via queue2")).to_contain_text("1 message")
    assert accessibility_violations(page) == {}
    first.get_by_role("link").last.click()
    expect(page.get_by_text('{"number":1}')).to_be_visible()


@SCREENS
def test_setting_is_changed_after_a_dialog_that_explains_it(page, site, width):
    """An invalid value changes nothing. The other settings stay unchanged."""
    queue, name = site.port("queue1"), f"set-{width}"
    ask(queue, "/queue/push", {"queue": name, "payload": 1})
    _, before = ask(queue, f"/queue/stats?queue={name}")
    page.goto(f"/#/queues?queue={name}&state=settings")
    button = page.get_by_role("button", name="Change settings")
    expect(button).to_be_disabled()
    assert accessibility_violations(page) == {}

    field, question = page.get_by_role("spinbutton", name="Time to acknowledge"), page.get_by_role("dialog")
    field.fill("0")
    press(page, "Change settings", "Change")
    expect(question.get_by_role("alert")).to_contain_text("visibility")
    question.get_by_role("button", name="Cancel").click()
    expect(page.get_by_text("now 30 s")).to_be_visible()

    field.fill("90")
    button.click()
    expect(question).to_contain_text("Time to acknowledge, seconds: 30 s → 90 s. After this time")
    question.get_by_role("button", name="Change").click()

    expect(page.get_by_text("The settings are changed.")).to_be_visible()
    _, after = ask(queue, f"/queue/stats?queue={name}")
    assert after["settings"] == before["settings"] | {"visibility": 90}


def test_reader_sees_the_settings_but_cannot_change_them(page):
    give_role(page, "reader")
    page.goto("/#/queues?queue=anything&state=settings")

    expect(page.get_by_role("spinbutton", name=re.compile("^Deliveries"))).to_be_disabled()
    expect(page.get_by_role("button", name="Change settings")).to_be_hidden()


@SCREENS
def test_message_that_waits_for_its_message_group_is_shown_and_can_be_cancelled(page, site, width):
    queue, name = site.port("queue1"), f"steps-{width}"
    for payload in ("first", "second"):
        ask(queue, "/queue/push", {"queue": name, "payload": payload, "group": "customer-7"})

    page.goto(f"/#/queues?queue={name}")
    expect(page.get_by_text("Blocked by a message of the same group: 1.")).to_be_visible()
    expect(page.get_by_text("group customer-7")).to_have_count(2)
    assert accessibility_violations(page) == {}
    page.get_by_role("checkbox", name=re.compile(r"Choose \d")).last.check()
    press(page, "Cancel the 1 chosen", "Cancel messages")

    expect(page.get_by_text("1 message removed.")).to_be_visible()
    assert ask(queue, f"/queue/stats?queue={name}")[1]["purged_total"] == 1


@SCREENS
def test_limit_and_exceptions_are_shown(page, site, width):
    queue, name = site.port("queue1"), f"limited-{width}"
    ask(queue, "/queue/config", {"queue": name, "group_per_second": 100 / 60})
    ask(queue, "/queue/config", {"queue": name, "group": "<i>acme", "per_second": 2 / 3600, "paused": True})
    ask(queue, "/queue/push", {"queue": name, "payload": 1, "group": "<i>acme"})

    page.goto(f"/#/queues?queue={name}&state=settings")

    expect(page.get_by_text(", limited by a pause of a message group")).to_be_visible()
    expect(page.get_by_text("now 100/m")).to_be_visible()
    page.get_by_role("link", name="Groups").click()
    expect(page.get_by_role("group", name="Exceptions")).to_contain_text(re.compile("<i>acme paused.*2/h"))
    assert accessibility_violations(page) == {}

    page.goto("/#/queues")
    expect(page.get_by_role("rowheader", name=name)).to_contain_text("limited by a pause of a message group")


def test_running_job_and_the_runs_that_it_blocks_are_shown(page, site):
    queue, age = site.port("queue1"), re.compile(r"^[\d.]+ s$")
    ask(queue, "/queue/schedule", {"name": "hung", "queue": "hung", "payload": 1, "every": 1, "dedup_id": "one"})
    ask(queue, "/queue/deq", {"queue": "hung", "wait": 10, "visibility": 900, "consumer": "worker"})

    def cell(row, heading):
        expect(page.get_by_role("columnheader", name=heading)).to_be_visible()
        table = page.get_by_role("table").filter(has=page.get_by_role("columnheader", name=heading))
        column = table.get_by_role("columnheader").all_text_contents().index(heading)
        return table.get_by_role("row", name=row).locator("th, td").nth(column)

    page.goto("/#/queues?queue=hung&state=in_flight")
    expect(cell("hung", "Longest job")).to_have_text(age)
    page.get_by_role("button", name="Longest job").click()
    expect(page.get_by_role("columnheader", name="Longest job")).to_have_attribute("aria-sort", "descending")
    page.get_by_role("link", name="Consumers").click()
    expect(cell("worker", "Running for")).to_have_text(age)
    page.get_by_role("link", name="Schedules").click()
    expect(cell("hung", "Skipped")).to_have_text(re.compile("^[1-9]"))

    ask(queue, "/queue/schedule", {"name": "healthy", "queue": "hung", "payload": 1, "every": 86_400})
    expect(page.get_by_role("row", name="healthy")).to_be_visible()
    page.get_by_role("checkbox", name="Only if the last run sent nothing").click()
    expect(page.get_by_role("row", name="healthy")).to_have_count(0)
    expect(page.get_by_role("row", name="skipped: previous run unfinished")).to_be_visible()
    for name in ("hung", "healthy"):
        ask(queue, "/queue/unschedule", {"name": name})


@SCREENS
def test_schedule_is_shown_and_can_be_ended(page, site, width):
    queue, name = site.port("queue1"), f"weekly-{width}"
    said = {"name": name, "queue": "reports", "payload": 1, "cron": "0 8 * * MON", "zone": "Europe/Berlin"}
    ask(queue, "/queue/schedule", said)

    page.goto("/#/queues")
    page.get_by_role("link", name="Schedules").click()
    row = page.get_by_role("row", name=name)
    expect(row).to_contain_text("0 8 * * MON Europe/Berlin")
    expect(row).to_contain_text(re.compile(r"08:00 UTC\+0[12]:00"))
    assert accessibility_violations(page) == {}
    row.get_by_role("button", name="Delete").click()
    page.get_by_role("button", name="Delete schedule").click()

    expect(row).to_have_count(0)


# Dead letters


def test_unset_limit_is_shown_and_an_empty_field_unsets_it(page, site):
    port = site.port("queue1")
    ask(port, "/queue/config", {"queue": "limited-dead", "max_dead": 7})
    page.goto("/#/queues?queue=limited-dead&state=settings")
    expect(page.get_by_role("spinbutton", name=re.compile("^Bytes of dead letters now no limit"))).to_have_value("")

    page.get_by_role("spinbutton", name=re.compile("^Dead letters now 7")).fill("")
    press(page, "Change settings", "Change")

    expect(page.get_by_role("spinbutton", name=re.compile("^Dead letters now no limit"))).to_have_value("")


@SCREENS
def test_dead_letters_are_found_from_the_start_page_and_redriven(page, site, width):
    """Each step takes one click."""
    port, queue = site.port("queue1"), f"mail-{width}"
    reject(port, queue, DEAD, "The mail server refused the password.")
    reject(port, f"reports-{width}", 1, "No such month.")

    page.goto("/")
    # The nodes count dead letters only every few seconds.
    page.get_by_role("link", name="dead letters").click(timeout=20_000)

    row = page.locator("tbody tr").first
    expect(row).to_contain_text(queue)
    assert accessibility_violations(page) == {}
    row.get_by_role("link", name=str(DEAD), exact=True).click()

    expect(page.get_by_text("The mail server refused the password.").first).to_be_visible()
    press(page, f"Send back all {DEAD}", "Send back")

    expect(page.get_by_text(f"{DEAD} messages sent back.")).to_be_visible()
    _, stats = ask(port, f"/queue/stats?queue={queue}")
    assert (stats["ready"], stats["dead"]) == (DEAD, 0)


@SCREENS
def test_messages_in_a_dead_letter_queue_are_found_and_redriven(page, site, width):
    """The source queue links to its dead letter queue, and each message shows its source queue."""
    port, queue, letters = site.port("queue1"), f"news-{width}", f"failed-{width}"
    ask(port, "/queue/config", {"queue": queue, "dead_letter_queue": letters})
    reject(port, queue, 3, "No such template.")

    page.goto(f"/#/queues?contains={queue}")
    page.get_by_role("link", name=queue).click()
    page.get_by_role("link", name=letters).click()

    expect(page.get_by_text("No such template.")).to_have_count(3)
    expect(page.get_by_role("group", name="Messages").get_by_role("link", name=queue)).to_have_count(3)
    assert accessibility_violations(page) == {}
    press(page, "Send back all 3", "Send back")

    expect(page.get_by_text("3 messages on the way back.")).to_be_visible()
    wait_until(lambda: ask(port, f"/queue/stats?queue={queue}")[1]["ready"] == 3)


def test_failed_redrive_shows_the_reason(page, site):
    """The messages stay in the queue, and the button stays enabled."""
    port = site.port("queue1")
    ask(port, "/queue/config", {"queue": "gone", "dead_letter_queue": "left"})
    reject(port, "gone", 2, "No such template.")
    ask(port, "/queue/delete", {"queue": "gone"})

    page.goto("/#/queues?queue=left")
    press(page, "Send back all 2", "Send back")

    expect(page.get_by_text("Moved: 0 of at most 2. The next message's queue was deleted.")).to_be_visible()
    expect(page.get_by_role("button", name="Send back all 2")).to_be_enabled()


def test_queue_list_links_to_the_dead_letter_queue(page, site):
    """Following the link clears the message search of the previously opened queue."""
    port = site.port("queue1")
    ask(port, "/queue/config", {"queue": "orders", "dead_letter_queue": "letters"})
    reject(port, "orders", 1, "No such customer.")

    page.goto("/#/queues?queue=other&text=user-7&contains=orders&sort=dead")
    expect(page.get_by_role("link", name="1 dead letter", exact=True)).to_be_visible()
    page.get_by_role("link", name="1 elsewhere").click()

    expect(page.get_by_text("No such customer.")).to_be_visible()
    expect(page.get_by_role("searchbox", name="Name contains")).to_have_value("orders")


def test_administration_reports_its_effects(page, site):
    queue, name = site.port("queue1"), "administered"
    reject(queue, name, 3, "no such address")
    for _ in range(3):
        ask(queue, "/queue/enq_batch", {"queue": name, "messages": [{"payload": 1}] * 1_000})
    ask(queue, "/queue/config", {"queue": name, "max_messages": 1})
    ask(queue, "/queue/schedule", {"name": "refill", "queue": name, "every": 3600, "payload": 1})

    page.goto(f"/#/queues?queue={name}&state=ready")
    press(page, "Purge ready")
    expect(page.get_by_text(re.compile("3,?000 messages dropped"))).to_be_visible()

    page.goto(f"/#/queues?queue={name}&state=dead")
    press(page, "Send back all 3", "Send back")
    expect(
        page.get_by_text("1 message sent back. The queue is full (max_messages). Dead letters left: 2.")
    ).to_be_visible()

    page.goto(f"/#/queues?queue={name}&state=settings")
    page.get_by_role("spinbutton", name=re.compile("^Dead letters")).fill("0")
    page.get_by_role("button", name="Change settings").click()
    expect(page.get_by_role("dialog")).to_contain_text("Dead letters lost: 2.")
    page.get_by_role("dialog").get_by_role("button", name="Change").click()
    expect(page.get_by_text("The settings are changed. Dead letters lost: 2.")).to_be_visible()

    press(page, "Delete queue")
    expect(page.get_by_text("These schedules will recreate it: refill.")).to_be_visible()
    ask(queue, "/queue/unschedule", {"name": "refill"})


@pytest.mark.parametrize("stays", [True, False])
def test_delete_dialog_shows_the_progress_and_closes_only_its_own_queue(page, site, stays):
    queue, name, is_held = site.port("queue1"), f"large-{stays}", True
    for _ in range(2):
        ask(queue, "/queue/enq_batch", {"queue": name, "messages": [{"payload": 1}] * 1_000})
    seen = Counter()

    def hold(body):
        if body.get("exists") is False:
            seen["gone"] += 1
        for sweep in body.get("sweeps", ()):
            sweep["state"] = "running" if is_held else sweep["state"]
            seen[sweep["state"]] += 1

    def wait_seen(what, count):
        # Playwright passes frames to `hold` only while one of its calls runs.
        wait_until(lambda: page.title() and seen[what] >= count, what=what)

    edit_bodies(page, hold)
    page.goto(f"/#/queues?queue={name}")
    press(page, "Delete queue")
    wait_seen("gone", 2)
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text(re.compile("settings and 2,?000 messages.*Deleting: ", re.DOTALL))
    if not stays:
        dialog.get_by_role("button", name="Close").click()
        page.get_by_role("link", name="jobs", exact=True).click()
        expect(page.get_by_role("heading", name="jobs")).to_be_visible()

    is_held = False
    wait_seen("completed", 1)

    expect(dialog).to_have_count(0)
    if not stays:
        page.get_by_role("link", name="Consumers").click()
    expect(page).to_have_url(re.compile("#/queues$" if stays else "queue=jobs"))


# Finding messages


def test_message_is_found_by_digits_in_its_payload_and_by_its_failure_reason(page, site):
    port = site.port("queue1")
    for order, reason in ((990_417_001, "The card has expired."), (990_418_002, "No such address.")):
        ask(port, "/queue/push", {"queue": "sought", "payload": {"order": order}})
        _, message = ask(port, "/queue/deq", {"queue": "sought"})
        ask(port, "/queue/reject", {"msg_id": message["msg_id"], "receipt": message["receipt"], "reason": reason})
    page.goto("/#/queues?queue=sought")
    payloads = page.get_by_role("group", name="Messages").locator("code")

    for text, order in (("990418", 990_418_002), ("card has", 990_417_001)):
        page.get_by_role("searchbox", name="Search", exact=True).fill(text)
        expect(payloads).to_have_text([f'{{"order":{order}}}'])


def test_snoozed_message_is_shown_with_the_time_since_which_it_waits(page, site):
    port = site.port("queue1")
    _, sent = ask(port, "/queue/push", {"queue": "snoozing", "payload": "hook"})
    ask(port, "/queue/push", {"queue": "snoozing", "payload": "planned", "delay": 900})
    delivery = {"msg_id": sent["msg_id"], "receipt": ask(port, "/queue/deq", {"queue": "snoozing"})[1]["receipt"]}
    ask(port, "/queue/nack", delivery | {"snooze": True, "delay": 900, "reason": "Retry-After"})

    def age(body):
        for message in body.get("messages", ()):
            if "snoozed_s" in message:
                message["snoozed_s"] = 71 * 3600

    edit_bodies(page, age)
    page.clock.set_fixed_time("2030-01-04T12:00:30Z")
    page.goto("/#/queues?contains=snoozing")
    page.get_by_role("rowheader", name="held or snoozed for").get_by_role("link", name="message").click()
    expect(page.get_by_role("cell", name="2 d 23 h")).to_be_visible()
    page.get_by_role("button", name=f"Details of {sent['msg_id']}").click()

    expect(page.get_by_text(re.compile(r"by its consumers since 2030-01-0[12] \d\d:\d\d UTC"))).to_be_visible()
    expect(page.get_by_text(re.compile("^Failed|Why it failed"))).to_have_count(0)
    check_on_all_screens(page)


def test_settings_are_not_rounded(page, site):
    settings = {"visibility": 119, "message_ttl": 71 * 3600 + 1, "retry_delay": 0.025, "max_bytes": 1_500_000}
    ask(site.port("queue1"), "/queue/config", {"queue": "exact", **settings})

    page.goto("/#/queues?queue=exact&state=settings")

    for shown in ("1 min 59 s", "2 d 23 h 1 s", "0.025 s", "1,500,000 B (about 1.4 MiB)"):
        expect(page.get_by_text(f"now {shown}", exact=True)).to_be_visible()


def test_rates_of_message_groups_count_towards_a_full_queue(page, site):
    port = site.port("queue1")
    ask(port, "/queue/config", {"queue": "rated", "max_bytes": 2_000, "group_per_second": 0.001})
    for number in range(20):
        status, _ = call(port, "/queue/push", {"queue": "rated", "payload": 1, "group": f"customer-{number}"})
        if status == 429:
            break
        if number:
            ask(port, "/queue/pop", {"queue": "rated"})
    assert status == 429

    page.goto("/#/queues?contains=rated")

    expect(page.get_by_role("rowheader", name="rated").locator(".tag")).to_have_text("full")
