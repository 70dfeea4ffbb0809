"""Combines the election histories of all nodes (`node.elections`) and draws an election as a timeline.

Each node has one lane:

    node1  ██████
    node2  ──────────────····▒▒████
    node3  ──────────────····──────
           0 ms      200 ms    400 ms

The characters mean leader (█), follower (─), no known leader (·) and candidate (▒). Each node reports the events
(*steps*) that it saw. Reports with the same Raft group and final term belong to one election. The nodes' clocks may
differ, so each node also reports its current time, which is used to convert its timestamps to this host's clock.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from rich.console import Group
from rich.text import Text

from mufakat_cli.output import visible
from mufakat_cli.site import NodeResponses

#: Width of a lane, in columns.
WIDTH = 60
#: Time shown after the end of an election, as a fraction of its duration.
AFTER_FRACTION = 0.08


class Step(NamedTuple):
    """An event that one node recorded during an election.

    Attributes:
        at_s: time by this host's clock.
        by: the node that reported the event.
        of: the node that the event is about.
    """

    at_s: float
    by: str
    name: str
    of: str


@dataclass(slots=True)
class Election:
    """One election of a Raft group. Times are by this host's clock.

    Attributes:
        began_s: time of the last message from the old leader. If that is unknown, the time of the first step.
        ended_s: time at which the group accepted writes again; None if it does not accept them yet.
    """

    group: str
    term: int
    began_s: float
    previous: str | None = None
    leader: str | None = None
    steps: list[Step] = field(default_factory=list)

    @property
    def ended_s(self) -> float | None:
        return next((step.at_s for step in self.steps if step.name == "committed"), None)


def elections_of(responses: NodeResponses, now_s: float) -> list[Election]:
    """Returns all reported elections, newest first. `now_s` is this host's Unix time when the responses arrived."""
    found: dict[tuple[str, int], Election] = {}
    for by, response, group, each in _records(responses):
        began_s = each["began_at"] + now_s - response["now"]
        heard_s = began_s - (each["silence_ms"] or 0) / 1000
        election = found.setdefault((group, each["term"]), Election(group, each["term"], heard_s))
        election.began_s = min(election.began_s, heard_s)
        election.previous = election.previous or each["previous_leader"]
        election.leader = each["leader"] or election.leader
        for step in each["steps"]:
            election.steps.append(Step(began_s + step["after_ms"] / 1000, by, step["step"], step["node"]))
    for election in found.values():
        election.steps.sort()
    return sorted(found.values(), key=lambda each: each.began_s, reverse=True)


def _records(responses: NodeResponses) -> Iterator[tuple[str, Mapping[str, Any], str, Mapping[str, Any]]]:
    for by, response in responses.items():
        if isinstance(response, dict):
            for group, known in response["groups"].items():
                for each in known["elections"]:
                    yield by, response, group, each


class LaneStyle(NamedTuple):
    letter: str
    style: str


LEADER, FOLLOWER = LaneStyle("█", "green"), LaneStyle("─", "blue")
CANDIDATE, LOST, DOWN = LaneStyle("▒", "yellow"), LaneStyle("·", "red"), LaneStyle(" ", "")


def after(step: Step) -> LaneStyle:
    """Returns the state of the reporting node after the step."""
    is_itself = step.by == step.of
    looks = {
        "leader_lost": LOST,
        "transfer": LOST,
        "pre_vote": CANDIDATE,
        "vote": CANDIDATE if is_itself else LOST,
        "leader_heard": FOLLOWER,
        "elected": LEADER if is_itself else FOLLOWER,
        "committed": LEADER if is_itself else FOLLOWER,
    }
    return looks.get(step.name, LOST)


def describe(step: Step) -> str:
    by, of = step.by, step.of
    sentences = {
        "leader_lost": f"{by} steps down" if by == of else f"{by} loses contact with {of}",
        "transfer": f"{by} sees a leadership transfer from {of}",
        "pre_vote": f"{by} starts a pre-vote",
        "vote": f"{by} becomes a candidate" if by == of else f"{by} votes for {of}",
        "leader_heard": f"{by} regains contact with {of}",
        "elected": f"{by} is elected" if by == of else f"{by} follows {of}",
        "committed": f"{by} accepts writes" if by == of else f"{by} sees the first commit",
    }
    return sentences.get(step.name, f"{by}: {step.name}")


def render_election(election: Election, nodes: Sequence[str], steps_max: int) -> Group:
    """Renders a lane for each node, and at most `steps_max` steps below the lanes."""
    last_s = max((step.at_s for step in election.steps if step.name == "elected"), default=election.began_s)
    end_s = max(election.ended_s or 0.0, last_s, election.began_s + 0.001)
    length_s = (end_s - election.began_s) * (1 + AFTER_FRACTION)
    # Leave out the steps of nodes that learned the result late.
    steps = [step for step in election.steps if step.at_s <= election.began_s + length_s]
    name_width = max(map(len, nodes), default=0)
    lanes = []
    for node in nodes:
        lane = Text(f"{visible(node):<{name_width}}  ")
        for look in _lane(election, node, steps, length_s):
            lane.append(look.letter, look.style)
        lanes.append(lane)
    axis = Text(" " * (name_width + 2) + _axis(length_s * 1000), "dim")
    # If the steps do not fit, show the first and the last ones.
    ends = steps_max // 2
    shown = steps if len(steps) <= steps_max else [*steps[: steps_max - ends], *steps[len(steps) - ends :]]
    lines = [Text(visible(f"+{(step.at_s - election.began_s) * 1000:>5.0f} ms  {describe(step)}")) for step in shown]
    return Group(*lanes, axis, *lines)


def _lane(election: Election, node: str, steps: Sequence[Step], length_s: float) -> Iterator[LaneStyle]:
    """Yields the state of the node for each column."""
    own = [step for step in steps if step.by == node]
    # If a node was up when the election began, its first step is `leader_lost` or `transfer`. Otherwise it was down.
    was_there = bool(own) and own[0].name in ("leader_lost", "transfer")
    look = DOWN if not was_there else LEADER if node == election.previous else FOLLOWER
    was_killed = not was_there and node == election.previous
    if was_killed:
        yield LEADER
    for column in range(was_killed, WIDTH):
        until_s = election.began_s + length_s * (column + 1) / WIDTH
        while own and own[0].at_s <= until_s:
            look = after(own.pop(0))
        yield look


def _axis(length_ms: float) -> str:
    """Returns the time axis, with a label at each quarter of the width."""
    quarter = WIDTH // 4
    marks = (f"{length_ms * column / WIDTH:.0f} ms" for column in range(0, WIDTH, quarter))
    return "".join(f"{mark:<{quarter}}" for mark in marks)
