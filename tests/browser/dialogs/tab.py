"""Drives the page for the generated dialog test: finds its actions, fills in its forms, and records its requests."""

import re
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qsl

from playwright.sync_api import Locator, Page

#: JavaScript that records each request, and defines `settled()`, which waits until all responses are rendered.
RECORDER = """
window.requests = [];
let events = 0;
const send = WebSocket.prototype.send;
WebSocket.prototype.send = function (text) {
    if (!this.waiting) {
        this.waiting = new Map();
        const end = (id, status, body) => {
            if (this.waiting.has(id)) Object.assign(this.waiting.get(id), { status, role: body?.role_name });
            events += this.waiting.delete(id);
        };
        this.end = end;
        this.addEventListener("message", ({ data }) => JSON.parse(data).forEach((answer) => end(...answer)));
        this.addEventListener("close", () => [...this.waiting.keys()].forEach((id) => end(id, 0)));
    }
    const [[id, operation, body, { credit, idempotency_key: key }]] = JSON.parse(text);
    if (operation === "$cancel") this.end(body.of, 0);
    if (!operation.startsWith("$") && !operation.endsWith(".livez") && operation !== "node.status" && !credit) {
        requests.push({ operation, body, key, url: this.url, status: null });
        this.waiting.set(id, requests.at(-1));
        events += 1;
    }
    send.call(this, text);
};
window.settled = async () => {
    // Preact runs its effects in the task after a frame, and an effect can send the next request.
    for (let quiet = 0; quiet < 3; ) {
        const before = events;
        await new Promise((go) => requestAnimationFrame(() => setTimeout(go)));
        const isBusy = requests.some(({ status }) => status === null) || document.querySelector("[aria-busy=true]");
        quiet = isBusy || events !== before ? 0 : quiet + 1;
    }
};
"""
#: JavaScript that returns the links of the page, with the labels of tabs, and its actions. A title says why a button
#: is unavailable.
SURVEY = """() => {
    const all = (selector) => [...document.querySelectorAll(selector)];
    return [
        all("a[href^='#/']").map((a) => [a.getAttribute("href"), a.matches("nav.tabs a") ? a.textContent : ""]),
        all("button[data-action]").filter((each) => !each.title).map((each) => [each.dataset.action, each.innerText]),
    ];
}"""
#: JavaScript that returns the text of an element, and the values of its fields. The outcome of an action is left out.
TEXT = """(element) => [...element.querySelectorAll("h2, .described")].map((part) => part.innerText).concat(
    [...element.querySelectorAll("input, textarea, select")].map((field) => field.value)).join(" ")"""
PAGES_MAX = 300


@dataclass(frozen=True, slots=True)
class Found:
    """A button. Buttons with one id are different cases if their labels differ in more than numbers."""

    id: str
    label: str
    url: str

    @property
    def view(self) -> str:
        return view_of(self.url)


def view_of(url: str) -> str:
    return url.removeprefix("#/").partition("?")[0]


def _without_numbers(label: str) -> str:
    return " ".join(re.sub(r"\d+", "", label).split())


class Tab:
    def __init__(self, page: Page, port: int) -> None:
        self.page = page
        self.dialog = page.get_by_role("dialog")
        #: The pages that `crawl` has seen.
        self.urls: list[str] = []
        page.add_init_script(RECORDER)
        page.goto(f"http://127.0.0.1:{port}/#/try")
        page.get_by_role("button", name="Send").wait_for()
        page.goto(f"http://127.0.0.1:{port}/#/cluster")
        page.get_by_role("button", name="Heal").wait_for()

    def go(self, url: str) -> None:
        self.page.evaluate("(url) => { location.hash = url; return settled(); }", url)

    def settle(self) -> None:
        self.page.evaluate("settled()")

    def poll(self) -> None:
        """Makes all polls run now, as they do when the page is frozen or resumed."""
        self.page.evaluate("""async () => {
            for (const _ of [1, 2]) {
                document.querySelector("header [aria-pressed]").click();
                await settled();
            }
        }""")

    def take_requests(self) -> list[dict[str, Any]]:
        return self.page.evaluate("requests.splice(0)")

    def crawl(self, ids: set[str]) -> list[Found]:
        """Follows a link of each form. While one of `ids` is missing, it also follows those that differ only in a
        name, first in the view with the fewest."""
        found: dict[tuple[str, str], Found] = {}
        waiting: dict[str, object] = {"#/cluster": "start"}
        forms = set()
        while waiting and len(self.urls) < PAGES_MAX:
            new = [url for url, form in waiting.items() if form not in forms]
            if not new and ids <= {each.id for each in found.values()}:
                break
            views = [view_of(url) for url in self.urls]
            url = new[0] if new else min(waiting, key=lambda each: (views.count(view_of(each)), each.count("&")))
            forms.add(waiting.pop(url))
            self.urls.append(url)
            self.go(url)
            links, actions = self.page.evaluate(SURVEY)
            for action, label in actions:
                found.setdefault((action, _without_numbers(label)), Found(action, _without_numbers(label), url))
            for link, tab in links:
                asked = dict(parse_qsl(link.partition("?")[2]))
                # Another order shows no further buttons.
                if link not in self.urls and "sort" not in asked:
                    waiting.setdefault(link, (view_of(link), _without_numbers(tab), *sorted(asked)))
        return list(found.values())

    def button(self, action: Found) -> Locator:
        """Opens the page of an action, and returns its button. Ticks a row or edits a field to enable it."""
        self.go("#/search")
        self.go(action.url)
        buttons = self.page.locator(f"button[data-action={action.id}]")
        buttons.first.wait_for()
        labels = [_without_numbers(label) for label in buttons.all_text_contents()]
        button = buttons.nth(max(at for at, label in enumerate(labels) if label == action.label))
        if button.is_disabled():
            for field in self.page.locator("main tbody [type=checkbox], main [type=number]").all()[:1]:
                _edit(field)
        return button

    def fill_in(self, values: dict[str, str]) -> None:
        """Edits the first field of the dialog, and each one whose label is in `values`."""
        known = [label for label in values if self.dialog.get_by_label(label).count()]
        for label in known:
            self.dialog.get_by_label(label).first.fill(values[label])
        if not known:
            for field in self.dialog.locator("textarea, select, [type=number]").all()[:1]:
                _edit(field)
        self.settle()

    def description(self) -> str:
        return self.dialog.evaluate(TEXT)


def _edit(field: Locator) -> None:
    kind = field.evaluate("(field) => field.type")
    if kind == "checkbox":
        field.check()
    elif kind == "select-one":
        field.select_option(index=field.evaluate("(field) => (field.selectedIndex + 1) % field.length"))
    else:
        field.fill(str(int(float(field.input_value() or 0)) + 1) if kind == "number" else '"edited"')
