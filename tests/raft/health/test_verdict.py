"""Tests how measurements become symptoms, and symptoms become verdicts."""

import pytest

from mufakat_server.raft.health.examination import TICK_MS, Examination, Processor
from mufakat_server.raft.health.figures import REMEMBERED_MS, WINDOW_SECONDS, Figures, Level, Series
from mufakat_server.raft.health.sickness import Sickness
from mufakat_server.raft.health.verdict import HOLD_MS, RELAPSE_MS, STUCK_HOLD_MS, Group, Verdict, symptoms
from tests.raft.health.figures import BROKEN, figures_of, steady

MARGIN_MS = 25
THREE = Group("abc", "abc", "a")


def found(figures, group=THREE):
    return [f"{each.node} {each.cause}" for each in symptoms(group, figures, MARGIN_MS)]


SLOW_DISK, PAUSED, STUCK = {"disk": steady(50)}, {"pauses": steady(700)}, {"write_age_ms": 4_000}
LOST_ALL = {"unsteady": tuple("abc"), "losses": dict.fromkeys("abc", 2)}
CASES = {
    "healthy": ({}, []),
    "slow disk": ({"b": SLOW_DISK}, ["b slow_disk"]),
    "two slow disks": ({"a": SLOW_DISK, "b": SLOW_DISK}, []),
    "one slow second": ({"b": {"disk": Level(2, 900)}}, []),
    "a peer without writes": ({"b": SLOW_DISK, "c": {"disk": None}}, []),
    "noisy peer": ({"b": SLOW_DISK, "c": {"disk": Level(2, 20)}}, []),
    "slow while loading": ({"b": {**SLOW_DISK, "is_serving": False}}, []),
    "needed while another loads": ({"b": SLOW_DISK, "c": {"is_serving": False}}, []),
    "throttled": ({"a": PAUSED}, ["a slow_processor"]),
    "equal limits": ({"a": {**PAUSED, "cpu_ms": 200}, "b": {"cpu_available_ms": 200}}, []),
    "higher limits": ({"a": {**PAUSED, "cpu_ms": 200}, "b": {"cpu_available_ms": 500}}, ["a slow_processor"]),
    "all throttled": (dict.fromkeys("abc", PAUSED), []),
    "300 ms every 2 s": ({"a": {"pauses": steady(300)}}, []),
    "stuck": ({"b": STUCK}, ["b stuck_disk"]),
    "two stuck": ({"a": STUCK, "b": STUCK}, ["a stuck_disk", "b stuck_disk"]),
    "all stuck": (dict.fromkeys("abc", STUCK), []),
    "distant leader": ({"slow_links": ["ab", "ac"]}, ["a slow_network"]),
    "saturated leader": ({"slow_links": ["ab", "ac"], "a": {"is_saturated": True}}, []),
    "distant follower": ({"slow_links": ["ab", "bc"]}, ["b slow_network"]),
    "slow link to the leader": ({"slow_links": ["ab"]}, ["b slow_network"]),
    "slow link between followers": ({"slow_links": ["bc"]}, []),
    "all distant": ({"slow_links": ["ab", "ac", "bc"]}, []),
    "link between followers is down": ({"slow_links": ["ab", "ac"], "links": {"bc": None}}, []),
    "link between followers was down": ({"slow_links": ["ab", "ac"], "links": {"bc": BROKEN}}, []),
    "outages of the whole network": ({node: LOST_ALL for node in "abc"}, []),
    "crashes after one outage of the whole network": (
        {node: {"unsteady": ("b",), "losses": {"a": 1, "b": 3, "c": 1}} for node in "ac"},
        ["b unstable_connection"],
    ),
    "lost by all": (
        {"a": {"unsteady": ("b",)}, "b": {"unsteady": ("a", "c")}, "c": {"unsteady": ("b",)}},
        ["b unstable_connection"],
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_only_a_node_that_is_clearly_worse_than_its_peers_has_a_symptom(case):
    options, expected = CASES[case]

    assert found(figures_of(**options)) == expected


@pytest.mark.parametrize("group", [THREE, Group("ab", "ab", "a")])
def test_a_node_that_the_majority_needs_can_be_stuck_but_not_slow(group):
    assert found(figures_of("ab", ["ab"], b={**SLOW_DISK, **PAUSED}), group) == []
    assert found(figures_of("ab", b=STUCK), group) == ["b stuck_disk"]


def test_two_of_five_nodes_and_a_learner_can_be_slow():
    figures = figures_of("abcdef", a=SLOW_DISK, b=SLOW_DISK, f=PAUSED)

    assert found(figures, Group("abcdef", "abcde", "c")) == ["a slow_disk", "b slow_disk", "f slow_processor"]


def test_an_older_release_counts_as_healthy_but_is_no_standard_for_speed():
    old = {"b": Figures(), "c": Figures()}

    assert found({**figures_of(a=SLOW_DISK), "c": Figures()}) == []
    assert found({**figures_of(a=STUCK), **old}) == ["a stuck_disk"]


def held_ms(verdict, cause, now_ms):
    """Shows one symptom, and returns the duration of the verdict."""
    verdict.update([Sickness("b", cause)], [THREE], now_ms)
    elapsed_ms = 0
    while verdict.sick:
        elapsed_ms += 1_000
        verdict.update([], [THREE], now_ms + elapsed_ms)
    return elapsed_ms


def test_each_relapse_doubles_a_verdict():
    slow, stuck, starts_ms = Verdict("a"), Verdict("a"), (0, 50_000, 100_000, 200_000 + RELAPSE_MS)

    assert [held_ms(slow, "slow_disk", each) / HOLD_MS for each in starts_ms] == [1, 2, 4, 1]
    assert [held_ms(stuck, "stuck_disk", 20_000 * each) / STUCK_HOLD_MS for each in range(5)] == [1, 2, 4, 8, 8]


def test_a_majority_is_never_slow_and_a_wrong_clock_is_only_reported():
    verdict, changes = Verdict("a"), []
    verdict.listeners.append(lambda: changes.append(([*verdict.sick], {*verdict.avoided})))

    for node, cause in (("a", "wrong_clock"), ("b", "slow_disk"), ("b", "slow_disk"), ("c", "slow_network")):
        verdict.update([Sickness(node, cause)], [THREE], 0)

    assert changes == [(["a"], set()), (["a", "b"], {"b"})]


def test_a_delay_is_usual_while_three_of_six_seconds_have_it():
    series, levels = Series(0.5), []
    for ms in (90, 1, 80, 1, 70, 1, 1):
        series.add(ms)
        levels.append(series.end_second())

    assert [(each.usual, each.worst) for each in levels[3:]] == [(1, 90), (70, 90), (70, 90), (1, 80)]


@pytest.mark.parametrize(("cpu_ms", "paused_ms"), [(100, 0), (0, 1000 - 10 * TICK_MS)])
def test_a_late_event_loop_blames_neither_the_disk_nor_the_network_and_own_work_is_no_pause(cpu_ms, paused_ms):
    tick = 0
    examination = Examination(MARGIN_MS, 0, Processor(lambda: cpu_ms * tick / 1000, lambda: None, lambda: None))
    for tick in range(1, 60):
        examination.on_round_trip("b", 120, 0, 100 * tick)
        examination.on_tick(100 * tick, [120], 0)

    figures = examination.figures
    assert (figures.pauses.usual, figures.cpu_ms) == (paused_ms, 10 * cpu_ms)
    assert figures.disk == figures.round_trips["b"] == Level(0, 120, 120)


@pytest.mark.parametrize(
    ("waited_ms", "limit_ms", "available_ms"), [(0, None, 1000), (6, None, 250), (6, 100, 100), (None, 100, 100)]
)
def test_a_node_that_waits_for_its_processor_could_get_only_a_share_of_it(waited_ms, limit_ms, available_ms):
    tick = 0
    processor = Processor(lambda: 0.002 * tick, lambda: waited_ms and waited_ms * tick, lambda: limit_ms)
    examination = Examination(MARGIN_MS, 0, processor)
    for tick in range(1, 60):
        examination.on_tick(TICK_MS * tick, [], 0)

    assert examination.figures.cpu_available_ms == available_ms


@pytest.mark.parametrize(("backlog_s", "saturated_s"), [(0, 0), (1, WINDOW_SECONDS), (3, 5 + REMEMBERED_MS // 1000)])
def test_only_a_recurring_backlog_is_remembered_for_minutes(backlog_s, saturated_s):
    examination, reported = Examination(MARGIN_MS, 0, Processor(lambda: 0, lambda: None, lambda: None)), []
    for second in range(1, 200):
        examination.on_tick(1000 * second, [], backlog_bytes=second <= backlog_s)
        reported.append(examination.figures.is_saturated)

    assert reported == [True] * saturated_s + [False] * (199 - saturated_s)


def test_a_second_without_samples_is_no_evidence():
    series, levels = Series(), []
    for ms in (40, None, 40, 40, 40, 40, 40, 40, *[None] * 6):
        if ms:
            series.add(ms)
        levels.append(series.end_second())

    assert [each.missed_seconds for each in levels[:10]] == [0, *[1] * 6, 0, 1, 2]
    assert {(each.worst, each.median) for each in levels[:-1]} == {(40, 40)}
    assert levels[-1] is None


def test_a_current_symptom_takes_the_place_of_a_past_one():
    verdict = Verdict("a")
    verdict.update([Sickness("b", "slow_disk")], [THREE], 0)

    verdict.update([Sickness("a", "slow_network")], [THREE], 1_000)
    assert verdict.avoided == {"a"}
    verdict.update([Sickness("b", "slow_disk"), Sickness("a", "slow_network")], [THREE], 2_000)
    assert verdict.avoided == {"a"}


def test_earlier_crashes_of_one_node_do_not_hide_a_slow_one():
    verdict, crashed = Verdict("a"), Sickness("b", "unstable_connection")
    verdict.update([crashed], [THREE], 0)
    assert verdict.avoided == {"b"}

    verdict.update([crashed, Sickness("a", "slow_network")], [THREE], 1_000)

    assert verdict.avoided == {"a"}
