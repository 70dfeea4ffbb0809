"""Tests the buttons that partition a node and transfer the leadership, and the page during a partition."""

import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Locator, Page, expect

from bench.node import is_ready
from tests.browser.tools import check_on_all_screens, error_of, give_role, press, replace_responses
from tests.cluster.tools import Cluster, ask, call, running_cluster, wait_until
from tests.helpers import WITHIN_SECONDS

pytestmark = [pytest.mark.cluster, pytest.mark.long]

#: An unrelated election can make an experiment fail, so it may be repeated for this long.
EXPERIMENT_SECONDS_MAX = 120
ADMIN_BUTTONS = ("Isolate", "Slow down", "Transfer leadership", "Isolate the leader during a write", "Heal")


@pytest.fixture(autouse=True)
def healed(site: Cluster) -> Iterator[None]:
    yield
    heal_all(site)


def heal_all(site: Cluster) -> None:
    for port in site.ports():
        ask(port, "/admin/heal", {}, timeout_seconds=WITHIN_SECONDS)
    wait_until(lambda: all(is_ready(port) for port in site.ports()))


def button(page: Page, name: str) -> Locator:
    return page.get_by_role("button", name=name, exact=True)


def act(page: Page, name: str) -> str:
    """Clicks a button of the log view, and returns the outcome."""
    return outcome_of(page, button(page, name))


def outcome_of(page: Page, clicked: Locator) -> str:
    asks = clicked.get_attribute("aria-haspopup")
    clicked.click()
    if asks:
        page.get_by_role("dialog").locator("[type=submit]").click()
    return page.locator(".controls").locator(".done, .caution, .problem").inner_text()


def click_until(page: Page, name: str, port: int, *, is_partitioned: bool) -> None:
    """Clicks a button until the node has this state. On a busy host, the page can lose its connection and a click."""

    def has_state() -> bool:
        return is_partitioned == bool(ask(port, "/status", timeout_seconds=WITHIN_SECONDS)[1]["partition"])

    wait_until(lambda: act(page, name) and has_state(), timeout_seconds=EXPERIMENT_SECONDS_MAX)


def prolong_partition(port: int) -> None:
    ask(port, "/admin/partition", {"seconds": 600}, timeout_seconds=WITHIN_SECONDS)


def test_entry_of_an_isolated_leader_is_uncommitted_and_then_overwritten(page, site):
    def lose_a_write() -> tuple[str, str] | None:
        outcome = act(page, "Isolate the leader during a write")
        if found := re.match(r"Outcome unknown: (\w+) did not confirm \S+ (\S+)", outcome):
            entries = call(site.port(found[1]), "/log?limit=100")[1]["entries"]
            if any(found[2] in entry["description"] and not entry["committed"] for entry in entries):
                return found[1], found[2]
        heal_all(site)
        return None

    page.goto("/#/log?group=queue")
    node, name = wait_until(lose_a_write, timeout_seconds=EXPERIMENT_SECONDS_MAX)
    prolong_partition(site.port(node))

    entry = page.locator("table .entry", has_text=name)
    expect(entry).to_contain_text("uncommitted")
    expect(page.get_by_role("columnheader", name=node)).to_contain_text(re.compile(r"partitioned \d+ s left"))
    expect(page.locator(".explanation")).to_contain_text(f"When the partition ends, {node} must discard its own.")
    page.get_by_role("combobox", name="Node").select_option(node)
    wait_until(lambda: "because it is partitioned. Nothing was changed." in act(page, "Send a write"))

    click_until(page, "Heal", site.port(node), is_partitioned=False)

    expect(entry).to_contain_text("overwritten")
    terms = page.get_by_role("cell").filter(has=page.get_by_text(name)).locator(".term")
    expect(terms).to_have_count(2)
    kept, lost = (int(text.removeprefix("T")) for text in terms.all_inner_texts())
    assert kept > lost


def test_leadership_moves_to_the_chosen_node(page, site):
    def transfer() -> bool:
        follower = min({"node1", "node2", "node3"} - {site.leader("lock")})
        page.get_by_role("combobox", name="Node").select_option(follower)
        outcome = outcome_of(page, page.get_by_role("button", name=re.compile("^Make it the|^Transfer leadership")))
        return outcome.startswith(f"{follower} took over from node") and follower == site.leader("lock")

    page.goto("/#/log?group=lock")

    assert wait_until(transfer, timeout_seconds=EXPERIMENT_SECONDS_MAX)


@pytest.mark.nightly
@pytest.mark.parametrize("group", ["lock", "queue", "cache"])
def test_write_reaches_the_log_and_leaves_no_data(page, site, group):
    page.goto(f"/#/log?group={group}")

    found = wait_until(lambda: re.search(r"confirmed \S+ (\S+)\. The name is unused", act(page, "Send a write")))

    port = site.port(site.leader(group))
    wait_until(lambda: found[1] in str(call(port, "/log?limit=100")[1]["entries"]))
    path, items = {"lock": ("list", "locks"), "queue": ("schedules", "schedules"), "cache": ("lines", "lines")}[group]
    assert [] == ask(port, f"/{group}/{path}?prefix=demo-")[1][items]


@pytest.mark.nightly
def test_failed_transfer_shows_its_cause(page):
    error = error_of("transfer_failed", "The transfer failed: node2 does not respond.")
    replace_responses(page, lambda node, operation, body: error if operation == "admin.transfer_leader" else None)
    page.goto("/#/log")

    assert "The transfer failed: node2 does not respond." == act(page, "Transfer leadership")


@pytest.mark.nightly
def test_rejected_write_leaves_no_partition_waiting(page, site):
    error = error_of("bad_request", "The name is invalid.")
    replace_responses(page, lambda node, operation, body: error if operation == "lock.release" else None)
    page.goto("/#/log?group=lock")

    wait_until(lambda: "The name is invalid." in act(page, "Isolate the leader during a write"))

    assert [None] * 9 == [ask(port, "/status")[1]["partition"] for port in site.ports()]


def test_reader_is_told_why_the_buttons_are_unavailable(page):
    give_role(page, "reader")
    page.goto("/#/log")

    expect(page.get_by_role("list", name="Unavailable buttons").get_by_role("listitem")).to_have_text(
        ["Send a write: Your token needs the role client.", re.compile("Heal: Your token needs the role admin.$")]
    )
    expect(page.locator(".controls button:enabled")).to_have_count(0)


@pytest.mark.nightly
def test_slowed_node_becomes_sick_until_it_is_healed(page, site):
    page.goto("/#/log?group=cache")
    page.get_by_role("combobox", name="Node").select_option("cache3")
    click_until(page, "Slow down", site.port("cache3"), is_partitioned=True)

    problem, patience_ms = "cache3 is sick: slow network.", 1000 * EXPERIMENT_SECONDS_MAX
    expect(page.locator(".explanation")).to_contain_text(problem, timeout=patience_ms)
    page.get_by_role("link", name="Cluster").click()
    summary = page.locator(".summary").first
    expect(summary).to_contain_text(f"{problem} cache3 is slowed by 150 ms on request")
    expect(summary).to_contain_text("mufakat heal ends the delay.")

    button(page, "Heal").click()

    expect(summary).to_contain_text("All 9 nodes answer", timeout=patience_ms)


@pytest.mark.nightly
def test_buttons_respect_prefixes_and_the_setting(page, tmp_path):
    tokens = "admin:token-of-admin,admin prefix=orders: token=token-of-orders"

    def log_in(token: str) -> None:
        page.get_by_label("Token").fill(token)
        button(page, "Show the cluster").click()

    with running_cluster(tmp_path, {"MUFAKAT_AUTH_TOKENS": tokens, "MUFAKAT_ALLOW_PARTITIONS": "false"}) as cluster:
        page.goto(f"http://127.0.0.1:{cluster.port('node1')}/#/log")
        reasons, table = page.get_by_role("list", name="Unavailable buttons"), page.locator("table.log")
        log_in("token-of-admin")
        expect(reasons).to_contain_text("needs MUFAKAT_ALLOW_PARTITIONS=true.")
        expect(button(page, "Isolate")).to_be_disabled()
        expect(button(page, "Transfer leadership")).to_be_enabled()
        wait_until(lambda: "confirmed" in act(page, "Send a write"))
        expect(table).to_contain_text("demo-")
        # The button "Forget token" leaves the menu the least space.
        assert page.get_by_role("navigation", name="Views").evaluate("(nav) => nav.scrollWidth <= nav.clientWidth")

        button(page, "Forget token").click()
        log_in("token-of-orders")
        wait_until(lambda: "confirmed" in act(page, "Send a write"))

        expect(table).to_contain_text("orders:demo-")
        expect(table).not_to_contain_text(re.compile("(?<!orders:)demo-"))
        expect(reasons).to_contain_text("Your token needs the role admin and no prefixes.")
        for name in ADMIN_BUTTONS:
            expect(button(page, name)).to_be_disabled()
        page.goto("about:blank")


@pytest.mark.nightly
def test_other_views_work_during_a_partition_and_the_cluster_view_heals_it(page, site):
    """These nodes serve the page, or are the first choice for their group."""
    for node in ("node1", "queue1", "cache1"):
        ask(site.port(node), "/admin/partition", {"seconds": 600})
    for port in (site.port("node2"), site.port("queue2"), site.port("cache2")):
        wait_until(lambda port=port: call(port, "/health")[1]["leader"] not in (None, "node1", "queue1", "cache1"))
    for view, name in (
        ("locks?contains=nightly", "nightly"),
        ("queues?contains=jobs", "jobs"),
        ("cache?prefix=user:1", "user:1"),
    ):
        page.goto(f"/#/{view}")
        expect(page.get_by_role("link", name=name, exact=True)).to_be_visible()
        expect(page.locator(".outdated, .problem")).to_have_count(0)

    page.goto("/#/cluster")
    summary, locks = page.get_by_role("status").first, page.get_by_role("region", name="Locks")
    expect(summary).to_contain_text(re.compile(r"node1 is partitioned on request for another \d+ s"))
    expect(summary).not_to_contain_text("not ready")
    expect(locks.get_by_role("row", name=re.compile("^node1"))).to_contain_text("partitioned")
    expect(locks.locator(".reason", has_text="node1:")).to_have_count(0)

    button(page, "Heal").click()

    expect(summary).to_contain_text("All 9 nodes answer")


@pytest.mark.nightly
def test_lost_majority_is_explained_by_the_partition(page, site):
    page.goto("/#/log?group=queue")
    for node in ("queue1", "queue2"):
        page.get_by_role("combobox", name="Node").select_option(node)
        click_until(page, "Isolate", site.port(node), is_partitioned=True)
        prolong_partition(site.port(node))

    expect(page.locator(".explanation")).to_contain_text("The group has no leader")
    check_on_all_screens(page)
    page.get_by_role("link", name="Cluster").click()
    expect(page.locator(".summary.bad")).to_contain_text("Queues: no leader.")
    expect(page.locator(".summary.bad")).not_to_contain_text("check the network")
    check_on_all_screens(page)


@pytest.mark.nightly
def test_try_it_runs_the_operations_and_confirms_those_that_change_the_cluster(page, site):
    status = page.get_by_role("status")
    page.goto("/#/try?operation=node.log")
    button(page, "Send").click()
    expect(status).to_contain_text("commit_index")

    page.get_by_role("link", name="admin.transfer_leader").click()
    press(page, "Send", "Send admin.transfer_leader")
    expect(status).to_contain_text(re.compile("previous|transfer_failed|outcome_unknown|no_leader|no_quorum"))

    page.get_by_role("link", name="admin.partition").click()
    page.get_by_label("seconds").fill("600")
    button(page, "Send").click()
    expect(page.get_by_role("dialog")).to_contain_text("The request goes to node1.")
    assert call(site.port("node1"), "/status")[1]["partition"] is None
    button(page, "Send admin.partition").click()
    expect(status).to_contain_text("seconds_left")

    page.get_by_role("link", name="admin.heal").click()
    press(page, "Send", "Send admin.heal")
    expect(status).to_contain_text('"healed": true')
