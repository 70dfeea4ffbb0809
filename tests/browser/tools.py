"""Helpers for browser tests, and the data that every view of the shared cluster shows."""

import json
from collections.abc import Callable
from itertools import product
from typing import Any

import pytest
from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Page

from mufakat_server.services.base.api.errors import refused
from tests.cluster.tools import ask

#: A name that would run a script if the page treated it as HTML.
SCRIPT = "<img src=x onerror=\"document.title='taken'\">"
#: An integer that a JavaScript number cannot represent exactly.
LARGE = 2**63 - 25

#: Runs a test on a wide screen with light colours, and on a phone with dark colours. See the fixture `page`.
SCREENS = pytest.mark.parametrize(("scheme", "width"), [("light", 1280), ("dark", 390)])
LAPTOP = {"width": 1366, "height": 768}
PHONE = {"width": 390, "height": 844}


def accessibility_violations(page: Page) -> dict[str, list[str]]:
    """Returns the accessibility violations that axe-core finds, as HTML snippets by rule id."""
    found = Axe().run(page).response["violations"]
    return {each["id"]: [node["html"] for node in each["nodes"]] for each in found}


def check_on_all_screens(page: Page) -> None:
    """Checks the page as it is now at both widths, light and dark: it does not scroll sideways, and axe finds
    nothing."""
    for width, scheme in product((390, 1280), ("dark", "light")):
        page.set_viewport_size({"width": width, "height": 800})
        page.emulate_media(color_scheme=scheme)
        # Charts adapt to a new width in the next frame.
        page.wait_for_function(f"() => document.documentElement.scrollWidth === {width}", timeout=5_000)
        assert accessibility_violations(page) == {}, (width, scheme)


def press(page: Page, name: str, yes: str | None = None) -> None:
    """Clicks a button and confirms its dialog."""
    page.get_by_role("button", name=name).click()
    page.get_by_role("dialog").get_by_role("button", name=yes or name).click()


def rewrite_responses(page: Page, rewrite: Callable[[str], str]) -> None:
    """Passes every frame that a node sends to the page through `rewrite`."""

    def connect(socket):
        socket.connect_to_server().on_message(lambda text: socket.send(rewrite(text)))

    page.route_web_socket("**/stream*", connect)


def edit_bodies(page: Page, edit: Callable[[dict[str, Any]], None]) -> None:
    """Lets `edit` change the body of every response and greeting in place."""

    def rewrite(text: str) -> str:
        frames = json.loads(text)
        for _, _, body in frames:
            edit(body)
        return json.dumps(frames)

    rewrite_responses(page, rewrite)


def edit_greetings(page: Page, edit: Callable[[dict[str, Any]], None]) -> None:
    """Lets `edit` change every greeting in place. A node's status also has the field `site`, but not `nodes`."""
    edit_bodies(page, lambda body: edit(body) if {"site", "nodes"} <= body.keys() else None)


def replace_responses(page: Page, respond: Callable[[str, str, dict[str, Any]], tuple[int, Any] | None]) -> None:
    """Calls `respond(node, operation, body)` for each request of the page. If it returns a status and a body, they
    are the response, and the node does not get the request."""

    def connect(socket):
        server = socket.connect_to_server()

        def send(text):
            [[number, operation, body, _]] = json.loads(text)
            response = respond(socket.url.partition("?node=")[2].partition("&")[0], operation, body)
            if response is None:
                server.send(text)
            else:
                socket.send(json.dumps([[number, *response]]))

        socket.on_message(send)

    page.route_web_socket("**/stream*", connect)


def error_of(reason: str, detail: str | None = None) -> tuple[int, Any]:
    """Returns the status and the body of a node's error response."""
    error = refused(reason, detail)
    return error.status, error.body


def give_role(page: Page, role: str) -> None:
    rewrite_responses(page, lambda text: text.replace('"role":null', f'"role":"{role}"'))


def reject(port: int, queue: str, count: int, reason: str) -> None:
    """Sends `count` messages, which the consumer `mailer-2` then rejects."""
    for number in range(count):
        ask(port, "/queue/push", {"queue": queue, "payload": {"to": f"user-{number}"}})
        _, message = ask(port, "/queue/deq", {"queue": queue, "consumer": "mailer-2"})
        ask(port, "/queue/reject", {"msg_id": message["msg_id"], "receipt": message["receipt"], "reason": reason})
