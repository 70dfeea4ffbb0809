"""Tests that the page raises an alarm if a node, a group, a limit or a queue has a problem, and only then."""

import re
from typing import Any

import pytest
from playwright.sync_api import Page, WebSocketRoute, expect

from mufakat_server.services.tools.launcher.commands.members import scale
from mufakat_server.services.tools.launcher.commands.nodes import kill_nodes
from tests.browser.tools import check_on_all_screens, edit_bodies, edit_greetings
from tests.cluster.tools import ask
from tests.library.cli.node_answers import sick
from tests.services.operations.overload_reports import overloaded

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

ALL_WELL = "All 9 nodes answer, and every group has a leader."


def is_status(body: dict[str, Any], node_prefix: str) -> bool:
    return "not_ready" in body and body["id"].startswith(node_prefix)


def make_unready(page: Page, node_prefix: str, reason: str) -> None:
    edit_bodies(page, lambda body: body["not_ready"].update(queue=reason) if is_status(body, node_prefix) else None)


def test_voter_that_is_not_ready_does_not_count_as_healthy(page):
    make_unready(page, "queue2", "its disk is empty; run `mufakat member remove queue2`")
    page.goto("/")

    expect(page.locator(".summary.warned")).to_have_text("queue2 is not ready.")
    expect(page.locator(".reason code")).to_have_text("mufakat member remove queue2")
    page.goto("/#/admin?show=members")
    queues = page.get_by_role("region", name="Queues")
    expect(queues).to_contain_text("queue2 is not ready. If one more voter fails, the service stops.")
    expect(queues.get_by_role("rowheader", name="queue2")).to_contain_text("is not ready")
    queues.get_by_role("row", name=re.compile("^queue3")).get_by_role("button", name="Remove").click()
    expect(page.get_by_role("dialog")).to_contain_text("queue2 is not ready. Too few voters are ready for a majority")


def test_overload_is_shown_once_per_cause_until_the_host_recovers(page):
    slow = {"queue1": 4000, "queue2": 9000}

    def edit(body: dict[str, Any]) -> None:
        if is_status(body, "") and body["id"] in slow:
            body.update(overloaded(slow[body["id"]]))
        elif is_status(body, ""):
            # The host of this test may be overloaded itself.
            body["overload"] = None

    edit_bodies(page, edit)
    page.goto("/")
    page.get_by_text(ALL_WELL).wait_for()

    warning = page.locator(".summary.warned")
    expect(warning).to_contain_text(re.compile(r"queue2: this host is overloaded\..*15% of.*Also affected: queue1\."))
    check_on_all_screens(page)
    slow.clear()
    expect(warning).to_have_count(0)


STUCK = {"not_ready": {"queue": "queue2 is sick: stuck disk"}, "not_ready_codes": {"queue": {"code": "stuck_disk"}}}


@pytest.mark.parametrize(
    ("cause", "own", "advice"),
    [
        ("stuck_disk", STUCK, "whether its disk is full or hangs"),
        ("slow_processor", overloaded(9000), "Requests wait during each pause."),
    ],
)
def test_sick_node_is_named_once_until_it_recovers(page, cause, own, advice):
    changes = {"queue1": {"sick": sick("queue2", cause)}, "queue2": own}
    edit_bodies(page, lambda body: body.update(changes.get(body["id"], {})) if is_status(body, "") else None)
    page.goto("/")

    words = cause.replace("_", " ")
    expect(page.get_by_role("status").first).to_have_text(f"queue2 is sick: {words}.")
    expect(page.locator(".summary.warned")).to_contain_text(advice)
    expect(page.get_by_role("row", name=re.compile("^queue2"))).to_contain_text(words)
    expect(page.locator(".reason")).to_have_count(0)
    check_on_all_screens(page)
    changes.clear()
    expect(page.get_by_role("status").first).to_have_text(ALL_WELL)


def test_members_do_not_blame_single_voters_during_an_election(page):
    make_unready(page, "queue", "no leader is known")
    page.goto("/#/admin?show=members")

    expect(page.get_by_role("region", name="Queues")).to_contain_text("is 2. No voter is ready at the moment")


def test_member_that_was_added_to_another_group_is_reached_through_any_node_of_that_group(page, site):
    scale(site.surroundings, "queue", 4)
    try:
        opened: list[str] = []
        page.on("websocket", lambda socket: opened.append(socket.url))
        page.goto("/")
        expect(page.get_by_role("status").first).to_contain_text("All 10 nodes answer")
        via = [url for url in opened if "node=queue4" in url][-1].partition("&via=")[2]

        with page.expect_websocket(lambda socket: "node=queue4&via=" in socket.url and via not in socket.url):
            kill_nodes(site.surroundings, (via,))

        expect(page.get_by_role("status").first).to_have_text(f"{via} cannot be reached.", timeout=10_000)
    finally:
        site.start("queue1", "queue2", "queue3")
        scale(site.surroundings, "queue", 3)


def test_group_whose_known_nodes_were_all_replaced_does_not_vanish(page):
    def with_former_nodes(body: dict[str, Any]) -> None:
        body["nodes"] = [each.replace("queue", "former") for each in body["nodes"]]

    edit_greetings(page, with_former_nodes)
    for view in ("cluster", "admin?show=members", "admin?show=backups", "search?text=a"):
        page.goto(f"/#/{view}")

        expect(page.get_by_role("alert")).to_have_text(
            "Queues: none of the known nodes responds. If they were all replaced, restart node1 with the current "
            "MUFAKAT_SITE_NODES."
        )


def test_removed_node_that_is_still_in_the_greeting_raises_no_alarm(page):
    edit_greetings(page, lambda body: body["nodes"].append("queue0"))
    page.goto("/")

    expect(page.get_by_role("status").first).to_have_text(ALL_WELL)
    page.goto("/#/admin?show=connections")
    expect(page.get_by_role("option", name="queue1")).to_be_attached()
    expect(page.get_by_role("alert")).to_have_count(0)


def test_queue_that_does_not_exist_says_so_and_can_be_created(page):
    page.goto("/#/queues?queue=typo")
    details = page.get_by_role("region", name="typo")

    expect(details).to_contain_text("This queue does not exist.")
    expect(details.get_by_role("button")).to_have_text(["Send a message", "Close"])


@pytest.mark.parametrize("limit", [{"max_messages": 2}, {"max_bytes": 700}], ids=["messages", "bytes"])
def test_queue_at_its_limit_is_tagged_as_full(page, site, limit):
    port, message = site.port("queue1"), {"queue": "narrow", "payload": 1}
    ask(port, "/queue/config", {"queue": "narrow", **limit})
    try:
        ask(port, "/queue/push", message)
        page.goto("/#/queues?queue=narrow&contains=narrow")
        expect(page.get_by_role("rowheader", name="narrow")).to_have_text("narrow")

        ask(port, "/queue/push", message)

        expect(page.get_by_text("full", exact=True)).to_have_count(2)
    finally:
        ask(port, "/queue/delete", {"queue": "narrow"})


def test_fixed_limit_causes_a_warning_unless_it_evicts(page):
    def used_up(body: dict[str, Any]) -> None:
        for limits in body.get("fixed", {}).values():
            for name in limits.keys() & {"schedules_max", "consumers_max", "script_bytes_max"}:
                limits[name]["used"] = limits[name]["value"]

    edit_bodies(page, used_up)
    page.goto("/")

    expect(page.get_by_role("status").first).to_have_text(ALL_WELL)
    warnings = [re.compile("schedules_max .* are rejected"), re.compile("consumers_max .* removed early")]
    expect(page.locator(".summary.warned")).to_have_text(warnings)
    page.get_by_role("link", name="See the limits").first.click()
    expect(page.get_by_role("row", name=re.compile("^schedules_max")).get_by_role("cell").last).to_have_text("fixed")


def test_only_limits_that_reject_requests_or_lose_data_cause_a_warning(page):
    def nearly_used_up(body: dict[str, Any]) -> None:
        if "not_ready" in body or not isinstance(body.get("groups"), dict):
            return
        for limits in body["groups"].values():
            for name in limits.keys() & {"queues_max", "lines_max", "dead_bytes_max", "idempotency_keys_max"}:
                limits[name]["used"] = limits[name]["value"] * 0.8
                limits[name]["follows"] = None

    edit_bodies(page, nearly_used_up)
    page.goto("/")

    expect(page.get_by_role("status").first).to_have_text(ALL_WELL)
    expect(page.locator(".summary.warned")).to_have_count(2)
    expect(page.get_by_text("Queues: 80 % of queues_max is used.")).to_contain_text("requests are rejected")
    expect(page.get_by_text("Queues: 80 % of dead_bytes_max is used.")).to_contain_text("data is removed early")
    check_on_all_screens(page)
    page.get_by_role("link", name="See the limits").first.click()
    for name, effect in (("queues_max", "New requests are rejected"), ("lines_max", "keys are removed at once")):
        page.get_by_role("row", name=re.compile(f"^{name}")).get_by_role("button", name="Change").click()
        page.get_by_label("New limit").fill("1")
        expect(page.get_by_role("dialog")).to_contain_text(effect)
        page.get_by_role("button", name="Cancel").click()


def test_long_values_fit_their_columns(page):
    index = 220_466_486_019_750

    def after_restore(body: dict[str, Any]) -> None:
        if is_status(body, "queue"):
            body["groups"]["queue"].update(commit_index=index, lag=index)
            body.update(certificates={"clients": 300_000, "peers": 300_000})

    edit_bodies(page, after_restore)
    page.goto("/")

    expect(page.get_by_title(f"{index:,}").first).to_have_text("220T")
    cells = page.locator("table.nodes td.number")
    assert cells.evaluate_all("(all) => all.filter((cell) => cell.scrollWidth > cell.clientWidth).length") == 0
    page.goto("/#/admin")
    expect(page.get_by_text("peers:").first).to_be_visible()
    values = page.locator("[data-name=Up] > *, [data-name=Release] > *")
    assert set(values.evaluate_all("(all) => all.map((each) => each.getClientRects().length)")) == {1}


def test_role_strip_has_a_gap_for_the_time_without_a_connection(page):
    sockets: list[WebSocketRoute] = []

    def connect(socket: WebSocketRoute) -> None:
        socket.connect_to_server()
        sockets.append(socket)

    page.route_web_socket("**/stream*", connect)
    page.goto("/")
    expect(page.get_by_role("status").first).to_have_text(ALL_WELL)

    sockets[0].close()

    gap = re.compile("^queue2 was .*then not observed, then (leader|follower)$")
    expect(page.get_by_role("img", name=gap)).to_be_visible()
