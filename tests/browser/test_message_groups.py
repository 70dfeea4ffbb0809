"""Tests how an operator works with one customer: a message group, or one source of a shared dead-letter queue."""

import re
from collections.abc import Iterator
from urllib.parse import quote

import pytest
from playwright.sync_api import expect

from tests.browser.tools import SCRIPT, check_on_all_screens, give_role, press, reject, replace_responses
from tests.cluster.tools import ask, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

#: A group whose name is special in HTML and in URLs.
CUSTOMER = f"?&#{SCRIPT}"


@pytest.fixture
def port(site) -> Iterator[int]:
    """Deletes the test's queues afterwards, because other tests expect theirs on the first page of the list."""
    port = site.port("queue1")
    yield port
    for each in ask(port, "/queue/list?prefix=one-")[1]["queues"]:
        ask(port, "/queue/delete", {"queue": each["queue"], "force": True})


def fill(port: int, queue: str, sizes: dict[str, int]) -> None:
    messages = [{"payload": "report", "group": group} for group, size in sizes.items() for _ in range(size)]
    ask(port, "/queue/enq_batch", {"queue": queue, "messages": messages})


def stats(port: int, queue: str, group: str | None = None) -> dict:
    return ask(port, f"/queue/stats?queue={queue}" + (f"&group={quote(group)}" if group else ""))[1]


def exceptions(port: int, queue: str) -> list[tuple]:
    rows = ask(port, f"/queue/exceptions?queue={queue}")[1]["exceptions"]
    return [(row["group"], row["concurrency"], row["per_second"], row["paused"]) for row in rows]


def test_largest_group_is_found_paused_resumed_and_purged(page, port):
    fill(port, "one-backlog", {"small": 1, CUSTOMER: 3, "medium": 2})
    page.goto("/#/queues?queue=one-backlog")
    page.get_by_role("link", name="Groups").click()
    largest = page.get_by_role("group", name="Largest groups")
    expect(largest.get_by_role("link")).to_have_text([CUSTOMER, "medium", "small"])

    largest.get_by_role("link").first.press("Enter")
    expect(page.get_by_role("link", name="Ready 3")).to_be_visible()
    expect(page.get_by_role("cell", name="report")).to_have_count(3)
    page.get_by_role("button", name="Pause group").press("Enter")
    page.get_by_role("dialog").get_by_role("button", name="Pause group").press("Enter")
    expect(page.get_by_role("group", name="Chosen message group")).to_contain_text(f"{CUSTOMER} paused")
    expect(page.get_by_role("button", name="Resume group")).to_be_focused()
    assert exceptions(port, "one-backlog") == [(CUSTOMER, None, None, True)]
    check_on_all_screens(page)

    press(page, "Resume group")
    expect(page.get_by_text("The message group is resumed.")).to_be_visible()
    assert exceptions(port, "one-backlog") == []

    press(page, "Purge ready of this group")
    expect(page.get_by_text("3 messages dropped.")).to_be_visible()
    page.get_by_role("link", name="Show all groups").click()
    expect(page.get_by_role("link", name="Ready 3")).to_be_visible()
    assert stats(port, "one-backlog", CUSTOMER)["ready"] == 0
    assert "taken" not in page.title()


def test_exception_is_added_edited_and_removed(page, port):
    fill(port, "one-limit", {"acme": 1})
    ask(port, "/queue/config", {"queue": "one-limit", "group": "acme-2", "concurrency": 7})
    other = ("acme-2", 7, None, False)
    page.goto("/#/queues?queue=one-limit")
    page.get_by_role("searchbox", name="Group").fill("acme")
    dialog = page.get_by_role("dialog")
    concurrency, save = dialog.get_by_label("Concurrency"), dialog.get_by_role("button", name="Save")

    page.get_by_role("button", name="Add exception").click()
    concurrency.fill("10")
    check_on_all_screens(page)
    save.click()
    expect(page.get_by_text("Concurrency: 10.")).to_be_visible()

    page.get_by_role("link", name="Groups", exact=True).click()
    row = page.get_by_role("group", name="Exceptions").get_by_role("row").nth(1)
    row.get_by_role("button", name="Edit exception").click()
    concurrency.fill("")
    save.click()
    expect(dialog.get_by_role("alert")).to_contain_text("remove the whole exception")
    concurrency.fill("10")
    dialog.get_by_label("Rate, per second").fill("0.5")
    save.click()
    expect(row).to_contain_text("30/m")
    assert exceptions(port, "one-limit") == [("acme", 10, 0.5, False), other]
    check_on_all_screens(page)

    row.get_by_role("button", name="Remove exception").click()
    ask(port, "/queue/config", {"queue": "one-limit", "group": "acme", "paused": True})
    dialog.get_by_role("button", name="Remove exception").click()
    expect(dialog.get_by_role("alert")).to_contain_text("Nothing was saved.")
    page.keyboard.press("Escape")

    row.get_by_role("button", name="Resume group").wait_for()
    row.get_by_role("button", name="Remove exception").click()
    expect(dialog).to_contain_text("The group is paused now, and will deliver again.")
    dialog.get_by_role("button", name="Remove exception").click()
    expect(page.get_by_text("The exception is removed.")).to_be_visible()
    assert exceptions(port, "one-limit") == [other]


def test_exception_that_the_dialog_has_not_shown_is_not_overwritten(page, port):
    """The page learns of the exception from the group's statistics first."""
    fill(port, "one-race", {"acme": 1})
    earlier = ask(port, "/queue/exceptions?queue=one-race&group=acme")
    replace_responses(page, lambda node, name, body: earlier if name == "queue.exceptions" else None)
    ask(port, "/queue/config", {"queue": "one-race", "group": "acme", "concurrency": 7})
    page.goto("/#/queues?queue=one-race&group=acme")
    page.get_by_role("button", name="Add exception").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Concurrency").fill("10")

    dialog.get_by_role("button", name="Save").click()

    expect(dialog.get_by_role("alert")).to_contain_text("Nothing was saved.")
    assert exceptions(port, "one-race") == [("acme", 7, None, False)]


def test_only_the_dead_letters_of_one_group_are_sent_back(page, port):
    fill(port, "one-dead", {"acme": 1, "other": 1})
    for message in ask(port, "/queue/deq", {"queue": "one-dead", "max": 2})[1]["messages"]:
        ask(port, "/queue/reject", {"msg_id": message["msg_id"], "receipt": message["receipt"]})
    page.goto("/#/queues?queue=one-dead")

    page.get_by_role("link", name="acme").click()
    press(page, "Send back all 1 of this group", "Send back")

    expect(page.get_by_text("1 message sent back. Dead letters left: 0.")).to_be_visible()
    assert [stats(port, "one-dead", group)["dead"] for group in ("acme", "other")] == [0, 1]


def test_reader_sees_a_group_but_cannot_change_it(page, port):
    ask(port, "/queue/config", {"queue": "one-read", "group": "acme", "concurrency": 4})
    give_role(page, "reader")

    for view, shown in (("group=acme", "Concurrency: 4."), ("state=groups", "no hold")):
        page.goto(f"/#/queues?queue=one-read&{view}")
        expect(page.get_by_text(shown)).to_be_visible()
        expect(page.locator("[data-action]")).to_have_count(0)


def test_dead_letter_queue_is_set_and_unset(page, port):
    fill(port, "one-forward", {"acme": 1})
    page.goto("/#/queues?queue=one-forward&state=settings")

    for typed, change, stored in (
        ("default", "none → default", "default"),
        ("0123", "default → 0123", "0123"),
        ("", "0123 → none", None),
    ):
        page.get_by_role("textbox", name=re.compile("^Dead-letter queue")).fill(typed)
        page.get_by_role("button", name="Change settings").click()
        expect(page.get_by_role("dialog")).to_contain_text(f"Dead-letter queue: {change}.")
        page.get_by_role("dialog").get_by_role("button", name="Change").click()
        expect(page.get_by_role("dialog")).to_have_count(0)
        expect(page.get_by_text(f"Dead-letter queue now {stored or 'none'}")).to_be_visible()
        assert stats(port, "one-forward")["settings"]["dead_letter_queue"] == stored


def test_only_the_counted_messages_of_one_source_leave_a_shared_dead_letter_queue(page, port):
    for source, count in (("one-mail", 3), ("one-news", 2)):
        ask(port, "/queue/config", {"queue": source, "dead_letter_queue": "one-shared"})
        reject(port, source, count, "No such template.")
    page.goto("/#/queues?queue=one-news&state=dead")
    expect(page.get_by_role("link", name="2 dead letters of this queue in one-shared")).to_be_visible()
    page.get_by_role("link", name="one-shared", exact=True).last.click()

    expect(page.get_by_text("Show only those from one-mail (3), one-news (2).")).to_be_visible()
    page.get_by_role("link", name="one-news (2)").click()
    expect(page.get_by_text("No such template.")).to_have_count(2)
    expect(page.get_by_role("button", name="Purge ready")).to_be_disabled()
    check_on_all_screens(page)
    page.get_by_role("button", name="Send back all from this source").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text(re.compile("one-shared that came from one-news .* at most 2", re.DOTALL))
    reject(port, "one-news", 1, "Too late.")
    dialog.get_by_role("button", name="Send back").click()

    expect(page.get_by_text("on the way back.")).to_be_visible()
    wait_until(lambda: ask(port, "/queue/moves?queue=one-shared")[1]["moves"][0]["state"] == "completed")
    assert [stats(port, queue)["ready"] for queue in ("one-mail", "one-news", "one-shared")] == [0, 2, 4]
