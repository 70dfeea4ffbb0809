"""Tests that each action of the queue view affects only what the page showed, and that it reports the true result."""

import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Locator, Page, expect

from tests.browser.tools import press, reject
from tests.cluster.tools import ask, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]


@pytest.fixture
def port(site) -> Iterator[int]:
    """Deletes the test's queues afterwards, because other tests expect theirs on the first page of the list."""
    port = site.port("queue1")
    yield port
    for each in ask(port, "/queue/list?prefix=act-")[1]["queues"]:
        ask(port, "/queue/delete", {"queue": each["queue"], "force": True})


def send(port: int, queue: str, *payloads: object) -> list[str]:
    messages = [{"payload": each} for each in payloads]
    return ask(port, "/queue/enq_batch", {"queue": queue, "messages": messages})[1]["msg_ids"]


def receive(port: int, queue: str) -> dict[str, str]:
    _, message = ask(port, "/queue/deq", {"queue": queue, "visibility": 900})
    return {"msg_id": message["msg_id"], "receipt": message["receipt"]}


def stats(port: int, queue: str) -> dict:
    return ask(port, f"/queue/stats?queue={queue}")[1]


def ids_of(port: int, queue: str, state: str = "ready") -> list[str]:
    _, page = ask(port, f"/queue/peek?queue={queue}&state={state}&limit=100")
    return [each["msg_id"] for each in page["messages"]]


def open_dialog(page: Page, name: str) -> Locator:
    page.get_by_role("button", name=name).click()
    return page.get_by_role("dialog")


def confirm(dialog: Locator) -> None:
    dialog.locator("[type=submit]").click()


def tick(page: Page, message_id: str) -> Locator:
    return page.get_by_role("checkbox", name=f"Choose {message_id}", exact=True)


def test_id_of_another_queue_is_no_match(page, port):
    [own], [foreign] = send(port, "act-a", "of a"), send(port, "act-b", "of b")
    page.goto(f"/#/queues?queue=act-a&text={own}")
    expect(tick(page, own)).to_be_visible()

    page.get_by_role("searchbox", name="Search", exact=True).fill(foreign)

    expect(page.get_by_text("No message in this state matches.")).to_be_visible()
    expect(page.get_by_role("checkbox")).to_have_count(0)
    expect(page.get_by_text("is under")).to_have_count(0)


def test_cancel_spares_a_message_that_has_moved_to_another_queue(page, port):
    [moved] = send(port, "act-from", "x")
    page.goto("/#/queues?queue=act-from")
    tick(page, moved).check()
    dialog = open_dialog(page, "Cancel the 1 chosen")
    ask(port, "/queue/move", {"queue": "act-from", "to": "act-to"})
    wait_until(lambda: ids_of(port, "act-to"))

    confirm(dialog)

    expect(page.get_by_text(f"No longer in this queue: {moved}.")).to_be_visible()
    assert ids_of(port, "act-to") == [moved]


def test_cancel_reports_what_happened_to_each_message(page, port):
    running, dead, done, _ = send(port, "act-cancel", *"abcd")
    page.goto("/#/queues?queue=act-cancel")
    page.get_by_role("checkbox", name="Choose all").check()
    dialog = open_dialog(page, "Cancel the 4 chosen")
    deliveries = [receive(port, "act-cancel") for _ in range(3)]
    ask(port, "/queue/reject", deliveries[1])
    ask(port, "/queue/ack", deliveries[2])

    confirm(dialog)

    expect(page.locator(".done")).to_have_text(
        f"1 message removed. Still running, but not delivered again: {running}. "
        f"Not cancelled, because now among the dead letters: {dead}. No longer in this queue: {done}."
    )
    assert ask(port, "/queue/nack", deliveries[0])[1]["state"] == "cancelled"
    assert (ids_of(port, "act-cancel"), ids_of(port, "act-cancel", "dead")) == ([], [dead])


def test_purge_of_dead_letters_spares_a_redriven_and_a_later_one(page, port):
    reject(port, "act-purge", 1, "No such address.")
    [seen], [later, waiting] = ids_of(port, "act-purge", "dead"), send(port, "act-purge", "a", "b")
    page.goto(f"/#/queues?queue=act-purge&state=ready&text={seen}")
    page.get_by_text(f"Message {seen} is under").get_by_role("link", name="Dead letters").click()
    expect(tick(page, seen)).to_be_visible()
    # A purge would also remove the dead letters that the search hides.
    expect(page.get_by_role("button", name="Purge dead letters")).to_be_disabled()
    page.get_by_role("searchbox", name="Search", exact=True).fill("")
    dialog = open_dialog(page, "Purge dead letters")
    ask(port, "/queue/redrive", {"queue": "act-purge"})
    ask(port, "/queue/reject", receive(port, "act-purge"))
    expect(page.locator("tbody th", has_text=re.compile(f"^{later}$"))).to_be_attached()

    expect(dialog).to_contain_text("1 dead letter of act-purge will be deleted")
    confirm(dialog)

    expect(page.get_by_text('0 messages dropped. 1 message had left "dead letters" in the meantime.')).to_be_visible()
    assert (ids_of(port, "act-purge"), ids_of(port, "act-purge", "dead")) == ([waiting, seen], [later])


def test_purge_and_redrive_spare_the_messages_that_their_dialog_has_not_counted(page, port):
    reject(port, "act-later", 2, "No such address.")
    page.goto("/#/queues?queue=act-later")
    dialog = open_dialog(page, "Send back all 2")
    reject(port, "act-later", 1, "Too late.")
    confirm(dialog)
    expect(page.get_by_text("2 messages sent back. Dead letters left: 1.")).to_be_visible()

    page.get_by_role("link", name="Ready 2").click()
    dialog = open_dialog(page, "Purge ready")
    later = send(port, "act-later", "new")
    confirm(dialog)

    expect(page.get_by_text("2 messages dropped.", exact=True)).to_be_visible()
    assert ids_of(port, "act-later") == later


def test_delete_is_refused_after_a_new_message(page, port):
    send(port, "act-delete", "seen")
    page.goto("/#/queues?queue=act-delete")
    dialog = open_dialog(page, "Delete queue")
    send(port, "act-delete", "unseen")

    confirm(dialog)

    expect(dialog.get_by_role("alert")).to_contain_text("has newer messages")
    assert stats(port, "act-delete")["ready"] == 2


def test_records_and_waiting_messages_are_found_and_counted(page, port):
    [done] = send(port, "act-kept", "x")
    page.goto("/#/queues?queue=act-kept&state=settings")
    page.get_by_role("spinbutton", name="Remember ended jobs").fill("600")
    confirm(open_dialog(page, "Change settings"))
    wait_until(lambda: stats(port, "act-kept")["settings"]["keep"] == 600)
    ask(port, "/queue/ack", receive(port, "act-kept"))
    final = [{"queue": "act-kept", "payload": 1}]
    [waiting] = ask(port, "/queue/batch/open", {"name": "act-kept", "final": final})[1]["msg_ids"]

    for message, text in ((done, "has ended."), (waiting, "waits for its batch.")):
        page.goto(f"/#/queues?queue=act-kept&state=ready&text={message}")
        expect(page.get_by_text(f"Message {message} {text}")).to_be_visible()
    expect(page.get_by_text("1 record of ended jobs, 1 message waiting for a batch")).to_be_visible()
    expect(open_dialog(page, "Delete queue")).to_contain_text(
        re.compile(r"and 1 message,.*loses 1 record", re.DOTALL)
    )


def test_pause_and_settings_are_refused_after_a_change_by_another_client(page, port):
    send(port, "act-config", "x")
    page.goto("/#/queues?queue=act-config&state=settings")
    page.get_by_role("spinbutton", name="Time to acknowledge").fill("45")
    dialog = open_dialog(page, "Change settings")
    ask(port, "/queue/config", {"queue": "act-config", "visibility": 600})
    expect(page.get_by_text("now 10 min")).to_be_attached()
    expect(dialog).to_contain_text("30 s → 45 s")
    confirm(dialog)
    expect(dialog.get_by_role("alert")).to_contain_text("Nothing was saved.")
    assert stats(port, "act-config")["settings"]["visibility"] == 600
    page.keyboard.press("Escape")

    dialog = open_dialog(page, "Pause queue")
    ask(port, "/queue/delete", {"queue": "act-config"})
    confirm(dialog)

    expect(dialog.get_by_role("alert")).to_contain_text("Nothing was saved.")
    assert not stats(port, "act-config")["exists"]


def test_replaced_schedule_is_not_deleted(page, port):
    schedule = {"name": "act-replaced", "queue": "act-scheduled", "payload": 1, "every": 90_061}
    ask(port, "/queue/schedule", schedule)
    page.goto("/#/queues?show=schedules")
    page.get_by_role("row", name="act-replaced").get_by_role("button", name="Delete").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("act-replaced (every 1 d 1 h 1 min 1 s) stops sending messages to act-scheduled.")
    ask(port, "/queue/schedule", schedule | {"payload": 2})

    confirm(dialog)

    expect(dialog.get_by_role("alert")).to_contain_text("The schedule was replaced")
    assert ask(port, "/queue/unschedule", {"name": "act-replaced"})[1]["deleted"]


def test_ticks_cursor_and_status_end_with_their_query(page, port):
    ids = send(port, "act-scope", *(f"job-{letter}" for letter in "abcdefghijklmnopqrstuv"))
    _, delayed = ask(port, "/queue/push", {"queue": "act-scope", "payload": "later", "delay": 900})
    ids += send(port, "act-scope", "job-w")
    page.goto("/#/queues?queue=act-scope&contains=act-scope")
    search, cancel = (
        page.get_by_role("searchbox", name="Search", exact=True),
        page.locator("button[data-action=cancel-messages]"),
    )

    tick(page, ids[0]).check()
    search.fill("job-b")
    expect(tick(page, ids[0])).to_have_count(0)
    expect(cancel).to_be_disabled()

    tick(page, ids[1]).check()
    search.fill("")
    expect(tick(page, ids[0])).not_to_be_checked()
    expect(cancel).to_be_disabled()

    tick(page, ids[2]).check()
    page.get_by_role("button", name="Next page").click()
    tick(page, ids[20]).check()
    press(page, "Cancel the 1 chosen", "Cancel messages")
    expect(page.get_by_text("1 message removed.")).to_be_visible()

    tick(page, ids[21]).check()
    page.get_by_role("link", name="Delayed").click()
    expect(tick(page, delayed["msg_id"])).to_be_visible()
    expect(cancel).to_be_disabled()
    expect(page.get_by_text("1 message removed.")).to_have_count(0)

    page.get_by_role("link", name="Ready").click()
    expect(tick(page, ids[0])).not_to_be_checked()
    assert ids_of(port, "act-scope") == ids[:20] + ids[21:]
