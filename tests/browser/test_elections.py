"""Tests that the page shows an election in causal order, with its true duration, where the user looks."""

import json
import os
import re
import signal
import time
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from mufakat_server.services.tools.launcher.commands.nodes import kill_nodes
from tests.browser.tools import LAPTOP, PHONE, check_on_all_screens, edit_bodies
from tests.cluster.skewed_node import SKEW_SECONDS
from tests.cluster.tools import Cluster, ask, call, patched_cluster, running_cluster, wait_until
from tests.library.election_cases import CASES, ROUND_TRIPS, START_SECONDS, TWO_KILLS, impossible_steps, record

pytestmark = [pytest.mark.cluster, pytest.mark.long]

KILLS = 20
#: The short read lease with default settings. On a busy host, leases are longer.
LEASE_MS = 220
STEP_NAMES = {"votes": "vote", "is": "elected", "follows": "elected", "commits": "committed", "learns": "committed"}

#: Delays each response by up to 200 ms, plus 150 ms for each number of the node. Requests are not delayed, so even
#: the fastest round trip gives a wrong offset.
DELAY_RESPONSES = """
    window.WebSocket = class extends WebSocket {
        set onmessage(handle) {
            const least = 150 * (this.url.match(/node=node(.)/)?.[1] ?? 0);
            super.onmessage = (event) => setTimeout(handle, least + 200 * Math.random(), event);
        }
    };
"""


def shown_steps(page: Page, leader: str) -> list[tuple[float, str, str, str]]:
    """Waits for the reports of both survivors, and parses the timeline for `impossible_steps`."""
    for last in (f"{leader} commits the first entry", f"follows {leader}"):
        expect(page.locator("ol.steps")).to_contain_text(last, timeout=20_000)
    steps = []
    for text in page.locator("ol.steps li").all_inner_texts():
        at, _, by, verb, *rest = text.split()
        of = by if verb == "is" or "itself" in rest else rest[-1] if verb in ("votes", "follows") else leader
        steps.append((float(at), by, STEP_NAMES.get(verb, verb), of))
    return steps


@pytest.mark.nightly
def test_order_and_duration_do_not_depend_on_the_clock_offsets(page):
    page.goto("/livez")
    merge = """async (text) => {
        const { mergeElections } = await import("/web/page/cluster/election_timeline.js");
        const [records, voterCount, errors] = JSON.parse(text);
        const nodesOf = (error) => Object.keys(records).map(
            (id) => ({ id, clockAhead: error[id], records: [records[id]] }));
        return JSON.stringify(errors.map((error) => mergeElections(nodesOf(error), voterCount)));
    }"""
    for name, case in CASES.items():
        given = json.dumps([case.records, case.voter_count, [*case.clock_errors_ms()]])
        for (found,) in json.loads(page.evaluate(merge, given)):
            steps = [(each["at"], each["by"], each["step"], each["node"]) for each in found["steps"]]

            assert [] == impossible_steps(steps, case.voter_count), name
            assert ("a", "b", 100) == (found["previous"], found["leader"], round(found["to"] - found["from"])), name
            assert case.pause_ms == (round(found["resumed"] - found["from"]) if "resumed" in found else None), name


def test_pause_is_a_lower_bound_if_the_previous_leader_never_responded(page):
    page.goto("/livez")
    merge = """async (records) => (await import("/web/page/cluster/election_timeline.js"))
        .mergeElections([{ id: "c", clockAhead: 0, records }], 3).map((each) => each.continuesPause)"""
    for records, continues in TWO_KILLS:
        assert [False, continues] == page.evaluate(merge, records)


def test_clock_offset_comes_from_the_fastest_messages_and_follows_a_clock_that_is_set(page):
    page.goto("/livez")
    module = "/web/page/connection/clock_offset.js"
    clock = page.evaluate_handle("async (module) => new (await import(module)).ClockOffset()", module)
    for times, offset in ROUND_TRIPS:
        assert offset == clock.evaluate("(clock, times) => (clock.add(...times), clock.ms)", [*times])


@pytest.mark.parametrize(
    ("case", "outcome", "pause"),
    [
        ("read lease", ", and responded to writes after 717 ms.", "717 ms"),
        ("kill", ". No node has reported when writes resumed.", "≥ 100 ms"),
    ],
    ids=["resumed", "not reported"],
)
@pytest.mark.nightly_except("resumed")
def test_order_and_pause_are_right_if_the_candidate_responds_slowly(page, case, outcome, pause):
    began = time.time()

    def edit(body: dict[str, Any]) -> None:
        if "now" in body:
            told = CASES[case].records.get({"node2": "b", "node3": "c"}.get(body["node"], ""))
            told = json.loads(json.dumps(told).replace('"a"', '"node1"').replace('"b"', '"node2"'))
            body["groups"] = {"lock": {"elections": [told]}} if told else {}
            body["now"] += START_SECONDS - began - (0.8 if body["node"] == "node2" else 0)

    edit_bodies(page, edit)
    page.goto("/")

    assert [] == impossible_steps(shown_steps(page, "node2"), 3)
    expect(page.locator("figcaption")).to_contain_text(f"node2 committed its first entry 100 ms later{outcome}")
    expect(page.locator("table.elections td.number")).to_have_text(pause)


@pytest.mark.nightly
def test_long_election_after_a_restart_has_a_short_timeline_and_a_minimum_duration(page):
    attempts = "".join(f"{at} pre_vote node2 1, " for at in range(0, 5_000, 500))
    told = record(None, attempts + "4510 vote node2 2, 4520 elected node2 2, 4530 committed node2 2", 4530)

    def edit(body: dict[str, Any]) -> None:
        if "now" in body:
            body["groups"] = {"lock": {"elections": [told]}} if body["node"] == "node2" else {}

    edit_bodies(page, edit)
    page.goto("/")

    expect(page.locator("ol.steps li", has_text="pre-vote")).to_have_text(
        ["+0 ms node2 asks whether it could win (pre-vote), repeatedly until +4500 ms"]
    )
    expect(page.locator("table.elections td.number")).to_have_text("≥ 4530 ms")


def kill_leader(cluster: Cluster, group: str, nodes: list[str]) -> tuple[str, str, int, int]:
    """Returns the old leader, the new leader, its term, and the shortest outage that a survivor measured."""
    old = cluster.leader(group)
    term = call(cluster.port(old), "/status")[1]["groups"][group]["term"]
    kill_nodes(cluster.surroundings, (old,))

    def finished() -> list[dict[str, Any]]:
        told = [call(cluster.port(node), "/elections")[1]["groups"][group] for node in nodes if node != old]
        records = [last for each in told for last in each["elections"][-1:] if last["over"] and last["term"] > term]
        return records if len(records) == len(told) else []

    records = wait_until(finished)
    length_ms = min(each["silence_ms"] + each["steps"][-1]["after_ms"] for each in records)
    return old, records[0]["leader"], records[0]["term"], length_ms


@pytest.mark.nightly
def test_pause_after_the_kill_of_the_cache_leader_is_what_a_client_measures(page, site):
    page.goto("/")
    old = site.leader("cache")
    port = site.port("cache2" if old == "cache1" else "cache1")
    pid = site.backend.processes()[old].pid
    ask(port, "/cache/put", {"key": "paused", "val": 1})

    killed_s = time.monotonic()
    os.kill(pid, signal.SIGKILL)
    try:
        ask(port, "/cache/delete", {"key": "paused"})
        waited_ms = (time.monotonic() - killed_s) * 1000

        takeover = page.locator(".takeover", has_text="Cache")
        expect(takeover).to_contain_text(re.compile(rf"took over from {old} .* paused for \d+ ms"))
        shown_ms = int(re.findall(r"(\d+) ms", takeover.inner_text())[0])
        print(f"the page shows {shown_ms} ms, and the client waited {waited_ms:.0f} ms")
        assert shown_ms > LEASE_MS
        # A busy host delays the client too. The simulated cluster of tests/services/ checks a tight bound.
        assert abs(shown_ms - waited_ms) < 300
    finally:
        site.start(old)


@pytest.mark.nightly
@pytest.mark.parametrize("screen", [LAPTOP, PHONE], ids=["laptop", "phone"])
def test_takeover_is_at_the_top_and_its_timeline_is_one_click_away(page, site, screen):
    page.set_viewport_size(screen)
    page.goto("/")
    old, new, term, _ = kill_leader(site, "queue", ["queue1", "queue2", "queue3"])
    try:
        takeover = page.locator(".takeover", has_text="Queues")
        expect(takeover).to_contain_text(re.compile(rf"{new} took over from {old} at .* paused for \d+ ms"))
        expect(takeover).to_be_in_viewport(ratio=1)

        takeover.get_by_role("button", name="Show the timeline").click()

        expect(page.locator("figcaption")).to_contain_text(f"Queues, term {term}:")
        expect(page.locator("figure")).to_be_in_viewport(ratio=1)
        check_on_all_screens(page)
    finally:
        site.start(old)


@pytest.mark.nightly
@pytest.mark.parametrize("condition", ["plain", "delayed", "skewed", "delayed and skewed"])
def test_timeline_is_in_causal_order_after_each_of_20_kills(browser, tmp_path, capsys, condition):
    is_skewed = "skewed" in condition
    nodes = patched_cluster(tmp_path, "skewed_node") if is_skewed else running_cluster(tmp_path)
    impossible, errors_ms, failures = [], [], []
    with nodes as cluster, browser.new_page() as page:
        for node, skew in SKEW_SECONDS.items():
            assert abs(call(cluster.port(node), "/elections")[1]["now"] - time.time() - skew * is_skewed) < 1
        if "delayed" in condition:
            page.add_init_script(DELAY_RESPONSES)
        page.on("pageerror", lambda error: failures.append(str(error)))
        page.on("requestfailed", lambda request: failures.append(f"{request.url}: {request.failure}"))
        page.goto(f"http://127.0.0.1:{cluster.port('node1')}/")
        assert [] == failures
        for _ in range(KILLS):
            expect(page.get_by_role("status").first).to_contain_text("All 3 nodes answer", timeout=20_000)
            old, new, term, length_ms = kill_leader(cluster, "lock", [*SKEW_SECONDS])
            page.evaluate(f"location.hash = '#/cluster?election=lock-{term}'")
            caption = page.locator("figcaption")
            expect(caption).to_contain_text(f"Locks, term {term}:", timeout=20_000)
            impossible.append(impossible_steps(shown_steps(page, new), 3))
            errors_ms.append(int(re.findall(r"(\d+) ms later", caption.inner_text())[0]) - length_ms)
            cluster.start(old)

    with capsys.disabled():
        print(
            f"\n{condition}: causal order in {impossible.count([])} of {KILLS} kills, "
            f"exact duration in {errors_ms.count(0)}"
        )
    assert ([[]] * KILLS, [0] * KILLS) == (impossible, errors_ms)
