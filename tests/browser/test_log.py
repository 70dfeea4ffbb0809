"""Tests what the log view shows. The logs are prepared, so that each state is exact and lasts."""

from dataclasses import dataclass, field
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from tests.browser.tools import (
    PHONE,
    SCRIPT,
    check_on_all_screens,
    edit_bodies,
    edit_greetings,
    error_of,
    replace_responses,
)
from tests.cluster.tools import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

#: JavaScript that returns the table's rows as the texts of their cells.
ROWS = """() => [...document.querySelectorAll("table.log tbody tr")].map(
    (row) => [...row.cells].map((cell) => cell.innerText.replace(/\\s+/g, " ").trim()))"""


@dataclass
class PreparedLog:
    """A node's log. `terms` maps the first index of each term to that term."""

    last_index: int
    commit_index: int
    terms: dict[int, int]
    first_index: int = 1
    overwritten: list[dict[str, Any]] = field(default_factory=list)
    description: str = "put"

    def respond(self, body: dict[str, Any]) -> tuple[int, Any]:
        last = min(body.get("to") or self.last_index, self.last_index)
        indexes = range(max(self.first_index, last - body["limit"] + 1), last + 1)
        entries = [
            {"index": index, "term": self.term_at(index), "description": self.description} for index in indexes
        ]
        return 200, {
            "group": "lock",
            "role_name": "follower",
            "term": self.term_at(self.last_index),
            "first_index": self.first_index,
            "last_index": self.last_index,
            "commit_index": self.commit_index,
            "applied_index": self.commit_index,
            "entries": entries,
            "overwritten": self.overwritten,
        }

    def term_at(self, index: int) -> int:
        return max(term for first, term in self.terms.items() if first <= index)


def show_logs(page: Page, logs: dict[str, Any]) -> None:
    """Opens the view. `logs` has a `PreparedLog` or an error response for each node, and may change later."""

    def respond(node: str, operation: str, body: dict[str, Any]) -> tuple[int, Any] | None:
        if operation != "node.log":
            return None
        return logs[node].respond(body) if isinstance(logs[node], PreparedLog) else logs[node]

    replace_responses(page, respond)
    page.goto("/#/log?group=lock")


def wait_for_row(page: Page, *cells: str) -> None:
    page.wait_for_function(f"(cells) => ({ROWS})().some((row) => row.join('|') === cells.join('|'))", arg=list(cells))


def test_node_that_is_far_behind_is_compared_with_the_others_at_its_own_last_entries(page):
    ahead = {"last_index": 5_000, "commit_index": 5_000, "terms": {1: 1, 41: 2}}
    behind = PreparedLog(41, 40, {1: 1})
    show_logs(page, {"node1": behind, "node2": PreparedLog(**ahead), "node3": PreparedLog(**ahead, first_index=900)})

    wait_for_row(page, "41", "T1 put uncommitted", "T2 put", "compacted")
    wait_for_row(page, "40", "T1 put commit, applied", "T1 put", "compacted")
    wait_for_row(page, "", "4,953 entries not shown")
    wait_for_row(page, "5,000", "no entry", "T2 put commit, applied", "T2 put commit, applied")


@pytest.mark.nightly
def test_overwritten_entry_stays_visible_and_descriptions_stay_text(page):
    """The six terms have all colours, so their contrast is checked too."""
    lost = {"index": 7, "term": 1, "description": f"{SCRIPT}\u202e"}
    terms = {1: 1, 7: 2, **{93 + term: term for term in range(3, 8)}}
    log = PreparedLog(100, 99, terms, overwritten=[lost], description="x" * 200)
    show_logs(page, {"node1": log, "node2": PreparedLog(100, 100, terms), "node3": PreparedLog(100, 100, terms)})

    wait_for_row(page, "7", f"T2 {'x' * 200} T1 {SCRIPT}\\u202e overwritten", "T2 put", "T2 put")
    expect(page.locator("main img")).to_have_count(0)
    check_on_all_screens(page)
    description = page.locator("table .description").first
    is_whole = "(text) => text.scrollHeight === text.clientHeight"
    assert not description.evaluate(is_whole)
    page.get_by_label("Show long descriptions in full").check()
    page.wait_for_function(is_whole, arg=description.element_handle())


@pytest.mark.nightly
def test_missing_log_and_failed_update_are_explained(page):
    log = PreparedLog(3, 3, {1: 1})
    logs = {"node1": log, "node2": log, "node3": error_of("stopping")}
    show_logs(page, logs)
    wait_for_row(page, "1", "T1 put", "T1 put", "unknown")
    expect(page.get_by_role("alert").filter(has_text="node3")).to_contain_text("The node is shutting down.")
    expect(page.get_by_role("columnheader", name="node3")).to_contain_text("commit")

    logs["node2"] = error_of("overloaded")
    log.last_index = 4

    wait_for_row(page, "4", "T1 put uncommitted", "unknown", "unknown")
    expect(page.get_by_role("columnheader", name="node2")).to_contain_text("last seen")
    expect(page.locator("td.old .entry")).to_have_count(3)
    expect(page.get_by_role("alert").filter(has_text="node2")).to_contain_text("The node is too busy.")


@pytest.mark.nightly
def test_node_with_damaged_data_has_no_entries_and_accepts_no_write(page):
    def edit(body: dict[str, Any]) -> None:
        if "not_ready" in body and body["id"] == "node2":
            body["groups"] = {}

    edit_bodies(page, edit)
    page.goto("/#/log?group=lock")

    expect(page.get_by_role("columnheader", name="node2")).to_contain_text("data unusable")
    expect(page.get_by_role("alert").filter(has_text="node2")).to_contain_text("The data on disk is unusable.")
    expect(page.locator("table.log tbody tr").last.get_by_role("cell").nth(1)).to_have_text("unknown")
    page.get_by_role("combobox", name="Node").select_option("node2")
    expect(page.get_by_role("button", name="Send a write")).to_be_disabled()


@pytest.mark.nightly
def test_nine_nodes_scroll_within_their_card_on_a_phone(page):
    edit_greetings(page, lambda body: body.update(groups=["lock"]))
    page.set_viewport_size(PHONE)
    page.goto("/#/log?group=lock")
    expect(page.get_by_role("columnheader")).to_have_count(10)

    page.get_by_role("columnheader").last.scroll_into_view_if_needed()

    expect(page.get_by_role("columnheader", name="Index")).to_be_in_viewport()
    check_on_all_screens(page)


@pytest.mark.nightly
def test_logs_are_requested_only_while_somebody_can_see_them_change(page):
    """Another request that the page repeats serves as the clock."""
    requests: list[str] = []
    replace_responses(page, lambda node, operation, body: requests.append(operation))

    def wait_for(operation: str, count: int) -> None:
        requests.clear()
        # Playwright passes the requests on only during its own calls.
        wait_until(lambda: page.title() and requests.count(operation) >= count)

    def check_no_log_is_requested(clock: str) -> None:
        # The page may have sent a request just before the change.
        wait_for(clock, 1)
        wait_for(clock, 1)
        assert "node.log" not in requests

    page.goto("/#/log")
    wait_for("node.log", 6)
    page.get_by_role("button", name="Freeze page").click()
    expect(page.locator(".outdated")).to_contain_text("The page is frozen.")
    check_no_log_is_requested("node.livez")
    page.get_by_role("button", name="Freeze page").click()
    wait_for("node.log", 1)

    page.get_by_role("link", name="Cluster").click()
    expect(page.get_by_role("heading", name="Elections")).to_be_visible()
    check_no_log_is_requested("node.livez")


@pytest.mark.nightly
def test_hidden_tab_requests_no_log(page):
    requests: list[str] = []
    replace_responses(page, lambda node, operation, body: requests.append(operation))
    page.goto("/#/cluster")
    expect(page.get_by_role("status").first).to_contain_text("All 9 nodes answer")

    page.evaluate("Object.defineProperty(document, 'hidden', { get: () => !window.isShown })")
    page.get_by_role("link", name="Log", exact=True).click()
    expect(page.get_by_role("columnheader", name="Index")).to_be_visible()
    # This timer is due after the view's second attempt to poll.
    page.evaluate("new Promise((go) => setTimeout(go, 1000))")
    assert "node.log" not in requests

    page.evaluate("window.isShown = true")
    expect(page.locator("table .entry").first).to_be_visible()
