"""Helpers for browser tests, and the data that every view of the shared cluster shows."""

from collections.abc import Callable

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Page

from tests.cluster.tools import ask

#: A name that would run a script if the page treated it as HTML.
SCRIPT = "<img src=x onerror=\"document.title='taken'\">"
#: An integer that a JavaScript number cannot represent exactly.
LARGE = 2**63 - 25

#: Runs a test on a wide screen with light colours, and on a phone with dark colours. See the fixture `page`.
SCREENS = pytest.mark.parametrize(("scheme", "width"), [("light", 1280), ("dark", 390)])


def accessibility_violations(page: Page) -> dict[str, list[str]]:
    """Returns the accessibility violations that axe-core finds, as HTML snippets by rule id."""
    found = Axe().run(page).response["violations"]
    return {each["id"]: [node["html"] for node in each["nodes"]] for each in found}


def press(page: Page, name: str, yes: str | None = None) -> None:
    """Clicks a button and confirms its dialog."""
    page.get_by_role("button", name=name).click()
    page.get_by_role("dialog").get_by_role("button", name=yes or name).click()


def rewrite_responses(page: Page, rewrite: Callable[[str], str]) -> None:
    """Passes every frame that a node sends to the page through `rewrite`."""

    def connect(socket):
        socket.connect_to_server().on_message(lambda text: socket.send(rewrite(text)))

    page.route_web_socket("**/stream*", connect)


def give_role(page: Page, role: str) -> None:
    rewrite_responses(page, lambda text: text.replace('"role":null', f'"role":"{role}"'))


def reject(port: int, queue: str, count: int, reason: str) -> None:
    """Sends `count` messages, which the consumer `mailer-2` then rejects."""
    for number in range(count):
        ask(port, "/queue/push", {"queue": queue, "payload": {"to": f"user-{number}"}})
        _, message = ask(port, "/queue/deq", {"queue": queue, "consumer": "mailer-2"})
        ask(port, "/queue/reject", {"msg_id": message["msg_id"], "receipt": message["receipt"], "reason": reason})
