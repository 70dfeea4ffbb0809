"""Tests troubleshooting on the web page: a user finds out why mails are not sent, and redrives them."""

import json

import pytest
from playwright.sync_api import expect

from tests.browser.conftest import accessibility_violations
from tests.cluster.tools import ask, wait_raised, wait_until

SIZES = pytest.mark.parametrize(("scheme", "width"), [("light", 1280), ("dark", 390)])

pytestmark = [pytest.mark.cluster, pytest.mark.long]

#: More dead letters than other tests leave behind, so that this queue is sorted first.
DEAD = 12


def reject(port, queue, count, reason):
    for number in range(count):
        ask(port, "/queue/push", {"queue": queue, "payload": {"to": f"user-{number}"}})
        _, message = ask(port, "/queue/deq", {"queue": queue})
        delivery = {"msg_id": message["msg_id"], "receipt": message["receipt"]}
        ask(port, "/queue/reject", {**delivery, "reason": reason})


@SIZES
def test_dead_letters_are_found_from_the_start_page_and_redriven(page, site, scheme, width):
    """Each step takes one click."""
    port, queue = site.port("queue1"), f"mail-{width}"
    wait_raised(port)
    reject(port, queue, DEAD, "The mail server refused the password.")
    reject(port, f"reports-{width}", 1, "No such month.")
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": width, "height": 800})

    page.goto("/")
    # The nodes count dead letters only every few seconds.
    page.get_by_role("link", name="dead letters").click(timeout=20_000)

    row = page.locator("tbody tr").first
    expect(row).to_contain_text(queue)
    assert accessibility_violations(page) == {}
    row.get_by_role("link", name=str(DEAD), exact=True).click()

    expect(page.get_by_text("The mail server refused the password.").first).to_be_visible()
    page.get_by_role("button", name=f"Send back all {DEAD}").click()
    page.get_by_role("dialog").get_by_role("button", name="Send back").click()

    expect(page.get_by_text(f"{DEAD} messages sent back.")).to_be_visible()
    _, stats = ask(port, f"/queue/stats?queue={queue}")
    assert (stats["ready"], stats["dead"]) == (DEAD, 0)


@SIZES
def test_messages_in_a_dead_letter_queue_are_found_and_redriven(page, site, scheme, width):
    """The source queue links to its dead letter queue, and each message shows its source queue."""
    port, queue, letters = site.port("queue1"), f"news-{width}", f"failed-{width}"
    wait_raised(port)
    ask(port, "/queue/config", {"queue": queue, "dead_letter_queue": letters})
    reject(port, queue, 3, "No such template.")
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": width, "height": 800})

    page.goto(f"/#/queues?contains={queue}")
    page.get_by_role("link", name=queue).click()
    page.get_by_role("link", name=letters).click()

    expect(page.get_by_text("No such template.")).to_have_count(3)
    expect(page.get_by_text(f"from {queue}")).to_have_count(3)
    assert accessibility_violations(page) == {}
    page.get_by_role("button", name="Send back all 3").click()
    page.get_by_role("dialog").get_by_role("button", name="Send back").click()

    expect(page.get_by_text("3 messages on the way back.")).to_be_visible()
    wait_until(lambda: ask(port, f"/queue/stats?queue={queue}")[1]["ready"] == 3)


def test_failed_redrive_shows_the_reason(page, site):
    """The messages stay in the queue, and the button stays enabled."""
    port = site.port("queue1")
    wait_raised(port)
    ask(port, "/queue/config", {"queue": "gone", "dead_letter_queue": "left"})
    reject(port, "gone", 2, "No such template.")
    ask(port, "/queue/delete", {"queue": "gone"})

    page.goto("/#/queues?queue=left")
    page.get_by_role("button", name="Send back all 2").click()
    page.get_by_role("dialog").get_by_role("button", name="Send back").click()

    expect(page.get_by_text("0 of 2 were moved. The queue of the next message is gone.")).to_be_visible()
    expect(page.get_by_role("button", name="Send back all 2")).to_be_enabled()


def test_queue_list_links_to_the_dead_letter_queue(page, site):
    """Following the link clears the message search of the previously opened queue."""
    port = site.port("queue1")
    wait_raised(port)
    ask(port, "/queue/config", {"queue": "orders", "dead_letter_queue": "letters"})
    reject(port, "orders", 1, "No such customer.")

    page.goto("/#/queues?queue=other&text=user-7&contains=orders")
    page.get_by_role("link", name="elsewhere").click()

    expect(page.get_by_text("No such customer.")).to_be_visible()
    expect(page.get_by_role("searchbox", name="Name contains")).to_have_value("orders")


def test_page_skips_a_node_that_does_not_support_a_field_yet(page, site):
    """This happens during a rolling upgrade."""

    def connect(socket):
        server = socket.connect_to_server()

        def send(text):
            [[number, operation, *_], *_] = json.loads(text)
            if operation == "queue.list" and socket.url.endswith("node=queue1"):
                socket.send(json.dumps([[number, 400, {"ok": False, "reason": "bad_request", "detail": "Unknown."}]]))
            else:
                server.send(text)

        socket.on_message(send)

    ask(site.port("queue1"), "/queue/push", {"queue": "upgraded", "payload": 1})
    page.route_web_socket("**/stream*", connect)

    page.goto("/#/queues?contains=upgraded")

    expect(page.get_by_role("link", name="upgraded")).to_be_visible()
