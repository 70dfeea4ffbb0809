"""Tests `mufakat watch` and `mufakat top`, which combine the reports of all nodes in one live view."""

import copy
import os
import pty
import signal
import subprocess
from typing import Any

import pytest

from mufakat_cli.cluster_view import SILENT
from mufakat_cli.elections import render_election
from mufakat_cli.output import console
from mufakat_cli.timeline import elections_of
from mufakat_cli.top import figures_of
from mufakat_cli.watch import Sample, WatchView
from tests.library.adapters import MUFAKAT
from tests.library.election_cases import record


def remembered(now: float, began_at: float, silence_ms: int, *steps: tuple[str, int, str]) -> dict[str, Any]:
    """Returns one node's record of the election in term 2, in which `b` replaced `a` as the leader."""
    election = {
        "term": 2,
        "leader": "b",
        "previous_leader": "a",
        "began_at": began_at,
        "silence_ms": silence_ms,
        "resumed_after_ms": None,
        "steps": [{"step": step, "after_ms": after_ms, "node": node, "term": 2} for step, after_ms, node in steps],
    }
    return {"now": now, "groups": {"lock": {"elections": [election]}}}


#: The clock of `c` is an hour ahead.
TOLD = {
    "a": SILENT,
    "b": remembered(
        100.0, 90.0, 50, ("leader_lost", 0, "a"), ("vote", 10, "b"), ("elected", 20, "b"), ("committed", 50, "b")
    ),
    "c": remembered(3700.0, 3690.005, 60, ("leader_lost", 0, "a"), ("vote", 10, "b"), ("elected", 25, "b")),
}
OFFSETS = {"a": 0.0, "b": 0.0, "c": -3600.0}


def test_records_of_one_term_are_merged_into_one_election():
    """The merge corrects for differences between the nodes' clocks."""
    (election,) = elections_of(TOLD, OFFSETS, {"lock": 3})

    assert ("lock", 2, "a", "b") == (election.group, election.term, election.previous, election.leader)
    assert "bcbcbcb" == "".join(step.by for step in election.steps)
    assert election.ended_s is not None
    assert (89.95, 90.05) == (round(election.began_s, 3), round(election.ended_s, 3))


def test_an_election_is_drawn_with_a_lane_for_each_node():
    """The lane of the killed leader shows only the beginning."""
    (election,) = elections_of(TOLD, OFFSETS, {"lock": 3})
    screen = console()
    with screen.capture() as captured:
        screen.print(render_election(election, ["a", "b", "c"], steps_max=2))

    a, b, c, axis, legend, *steps = (line.rstrip() for line in captured.get().splitlines())

    assert "a  █" == a
    assert ["─", "·", "▒", "█"] == list(dict.fromkeys(b[3:])) and ["─", "·"] == list(dict.fromkeys(c[3:]))
    assert axis.split()[0] == "0"
    assert legend.split()[:2] == ["█", "leader"]
    assert ["+   50 ms  b loses contact with a", "+  100 ms  b commits its first entry"] == steps


def watched(told: dict[str, Any]) -> str:
    screen = console()
    with screen.capture() as captured:
        screen.print(WatchView(None).render(Sample({}, elections_of(told, OFFSETS, {"lock": 3})), 40))
    return captured.get()


def test_downtime_lasts_until_the_leader_responds_to_writes():
    winner = copy.deepcopy(TOLD["b"])
    winner["groups"]["lock"]["elections"][0]["resumed_after_ms"] = 640

    shown = watched({**TOLD, "b": winner})

    assert "b after a, writes paused for 690 ms" in shown and "+  690 ms  b responds to writes" in shown
    assert shown.split()[-5:] == ["a", "→", "b", "690", "ms"]


def test_downtime_is_a_lower_bound_if_no_node_heard_the_old_leader():
    restarted = record(None, "0 vote b 2, 10 elected b 2, 20 committed b 2", resumed_ms=700)

    assert "paused for at least 700 ms" in watched({"b": {"groups": {"lock": {"elections": [restarted]}}}})


def test_downtime_is_a_lower_bound_until_a_node_reports_that_writes_have_resumed():
    assert "b after a, writes paused for at least 100 ms" in watched(TOLD)


def test_lane_of_a_restarted_node_shows_its_downtime():
    """The restarted node has no record of losing the leader."""
    back = remembered(100.0, 90.0, 0, ("vote", 30, "b"), ("elected", 40, "b"))
    (election,) = elections_of({**TOLD, "a": back}, OFFSETS, {"lock": 3})
    screen = console()
    with screen.capture() as captured:
        screen.print(render_election(election, ["a"], steps_max=0))

    lane = captured.get().splitlines()[0]

    assert ["█", " ", "·", "─"] == list(dict.fromkeys(lane[3:].rstrip()))


def test_rates_are_summed_and_latency_is_the_maximum_over_nodes():
    first = {"columns": {"lock.requests_per_s": [1.0, 2.0], "lock.write_p99_ms": [9.0, 5.0], "lock.held": [3, 3]}}
    second = {"columns": {"lock.requests_per_s": [4.0], "lock.write_p99_ms": [None], "lock.held": [3], "lag": [1.0]}}

    found = figures_of({"a": first, "b": second, "c": SILENT})

    assert {"lock": {"requests_per_s": 6.0, "write_p99_ms": 5.0, "held": 3}} == found


def test_live_views_print_once_without_a_terminal(cli):
    watched, loaded = cli("watch"), cli("top")

    assert (0, 0) == (watched.exit_code, loaded.exit_code)
    assert "node1  leader" in watched.stdout and "REQUESTS/S" in loaded.stdout


@pytest.mark.long
def test_ctrl_c_restores_the_terminal(node):
    command = (MUFAKAT, "watch", "--node", node)
    ours, theirs = pty.openpty()
    environ = {**os.environ, "TERM": "xterm"}
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, env=environ) as process:
        os.close(theirs)
        told = b""
        while b"node1" not in told:
            told += os.read(ours, 65_536)
        process.send_signal(signal.SIGINT)
        while b"\x1b[?1049l" not in told:
            told += os.read(ours, 65_536)

        assert 130 == process.wait(timeout=30)
        assert b"Traceback" not in told
    os.close(ours)
