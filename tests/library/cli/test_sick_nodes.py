"""Tests that `doctor`, `status` and `watch` name a sick node in the server's words, and report each fault once."""

import json
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from click.testing import CliRunner

from mufakat_cli import status as status_command
from mufakat_cli.commands import DATA
from mufakat_cli.findings.elections import ELECTIONS_MANY
from mufakat_cli.findings.finding import Finding
from mufakat_cli.output import console
from mufakat_cli.site import view_of
from mufakat_cli.watch import Sample, WatchView
from mufakat_server.raft.health.sickness import CAUSES, Cause
from tests.library.cli.node_answers import (
    AWAY,
    LEADERLESS,
    LOCAL,
    NODES,
    Answers,
    elections,
    findings_of,
    sick,
    status,
)
from tests.services.operations.overload_reports import overloaded

SLOWED = {"active": False, "seconds_left": 42.5, "delay_ms": 150}
IS_SLOWED = "is slowed by 150 ms on request, for another 42 s"
STUCK = {"lock": "b is sick: stuck disk"}


def cluster(cause: Cause, **of_b: Any) -> Answers:
    """Returns the status of three nodes that all find `b` sick."""
    agreeing = status(sick=sick("b", cause))
    return {"a": agreeing, "b": agreeing | of_b, "c": agreeing}


def doctor(answers: Answers, **elected: Any) -> list[Finding]:
    return findings_of(answers, elected, [], LOCAL, ("lock",))


def first_sentences(found: list[Finding]) -> list[str]:
    return [each.what.partition(".")[0] for each in found]


@pytest.mark.parametrize("cause", CAUSES)
def test_three_reports_are_one_finding(cause):
    texts = sick("b", cause)["b"]

    assert [Finding(f"{texts['problem']}. {texts['evidence']}", texts["advice"])] == doctor(cluster(cause))


def test_one_peer_is_enough_to_name_a_crashed_node():
    found = doctor(cluster("unstable_connection") | {"b": AWAY, "c": status()})

    assert ["b is sick: unstable connection", "b does not respond"] == first_sentences(found)


@pytest.mark.parametrize(
    ("cause", "of_b", "expected"),
    [
        ("stuck_disk", {"not_ready": STUCK}, ["b is sick: stuck disk"]),
        ("stuck_disk", {"not_ready": {"lock": "the disk is full"}}, ["b is not ready for `lock`: the disk is full"]),
        ("slow_disk", {"sick": sick("b", "stuck_disk")}, ["b is sick: stuck disk"]),
        ("slow_disk", overloaded(9000), ["b is sick: slow disk", "b: this host is overloaded"]),
        ("wrong_clock", {"partition": SLOWED}, ["b is sick: wrong clock", f"b {IS_SLOWED}"]),
        (
            "unstable_connection",
            {"partition": {"active": True, "seconds_left": 42.5}},
            ["b is partitioned from its peers on request, for another 42 s"],
        ),
    ],
)
def test_each_fault_has_one_finding(cause, of_b, expected):
    assert expected == first_sentences(doctor(cluster(cause, **of_b)))


def test_unstable_connection_explains_a_missing_leader_and_the_elections():
    leader = status()
    leader["groups"]["lock"].update(role_name="leader", connected=("c",))
    answers = cluster("unstable_connection", **LEADERLESS) | {"a": leader}

    _, elected = doctor(answers, a=elections(count=ELECTIONS_MANY))

    assert elected.advice.startswith("The sickness of b is a likely cause.")


def test_overload_gives_the_advice_for_a_slow_processor():
    (found,) = doctor(cluster("slow_processor", **overloaded(9000)))

    assert overloaded(9000)["overload"]["advice"] == found.advice


def test_requested_delay_gives_the_advice_for_a_slow_network():
    (found,) = doctor(cluster("slow_network", partition=SLOWED))

    assert found.what.startswith("b is sick: slow network.") and found.what.endswith(f"It {IS_SLOWED}.")
    assert "`mufakat heal` ends the delay." == found.advice


def test_clocks_are_compared_only_without_a_verdict():
    clocks = {"a": elections(), "b": elections(now=2_000.0), "c": elections()}

    (compared,) = doctor(dict.fromkeys(NODES, status()), **clocks)

    assert "dates follow the leader's clock" in compared.advice
    assert ["b is sick: wrong clock"] == first_sentences(doctor(cluster("wrong_clock"), **clocks))


@pytest.mark.parametrize(
    ("answers", "problem", "shown", "state"),
    [
        (cluster("slow_network", partition=SLOWED), "b is sick: slow network", "sick", "running"),
        (cluster("stuck_disk", not_ready=STUCK, partition=SLOWED), "b is sick: stuck disk", "unready", "unready"),
    ],
)
def test_status_and_watch_name_the_cause_once(monkeypatch, answers, problem, shown, state):
    monkeypatch.setattr(status_command, "_fetch_view", AsyncMock(return_value=view_of(answers)))
    runner, screen = CliRunner(env={"MUFAKAT_NODES": LOCAL[0]}), console()

    text = runner.invoke(DATA, ["status"]).stdout
    a, b, _ = json.loads(runner.invoke(DATA, ["status", "--json"]).stdout)["nodes"]
    with screen.capture() as watched:
        screen.print(WatchView(Mock()).render(Sample(answers, []), 20))

    assert ["running", shown, "running"] == [line.split()[2] for line in text.splitlines()[1:4]]
    assert 1 == text.count(problem) == watched.get().count(problem)
    assert f"b {IS_SLOWED}. `mufakat heal` ends the delay." in text
    assert (None, problem, state, SLOWED) == (a["sick"], b["sick"]["problem"], b["state"], b["partition"])
