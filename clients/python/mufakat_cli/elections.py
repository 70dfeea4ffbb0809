"""Draws an election as a timeline.

Each node has one lane:

    node1  ██████
    node2  ──────────────····▒▒▓▓██
    node3  ──────────────····──────
           0 ms      200 ms    400 ms
           █ leader  ▓ writes wait  ▒ candidate  ─ follower  · no leader
"""

from collections.abc import Iterator, Sequence
from math import inf
from shutil import get_terminal_size
from typing import NamedTuple

from rich.console import Group
from rich.text import Text

from .output import visible
from .timeline import Election, Step

#: Width of a lane, in columns. A narrow terminal gets a shorter lane.
WIDTH_MIN, WIDTH_MAX = 32, 60
#: Time shown after the end of an election, as a fraction of its duration.
AFTER_FRACTION = 0.08
#: The timeline omits a node that learns the result later than this, for example after a restart.
LATE_SECONDS_MAX = 1.0


class LaneStyle(NamedTuple):
    letter: str
    style: str


LEADER, FOLLOWER = LaneStyle("█", "green"), LaneStyle("─", "blue")
CANDIDATE, LOST, DOWN = LaneStyle("▒", "yellow"), LaneStyle("·", "red"), LaneStyle(" ", "")
#: A leader that does not respond to writes yet.
WAITING = LaneStyle("▓", "cyan")
LEGEND = {LEADER: "leader", WAITING: "writes wait", CANDIDATE: "candidate", FOLLOWER: "follower", LOST: "no leader"}


def after(step: Step) -> LaneStyle:
    """Returns the state of the reporting node after the step."""
    is_itself = step.by == step.of
    looks = {
        "leader_lost": LOST,
        "transfer": LOST,
        "pre_vote": CANDIDATE,
        "vote": CANDIDATE if is_itself else LOST,
        "leader_heard": FOLLOWER,
        "elected": WAITING if is_itself else FOLLOWER,
        "committed": WAITING if is_itself else FOLLOWER,
        "resumed": LEADER,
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
        "committed": f"{by} commits its first entry" if by == of else f"{by} sees the first commit",
        "resumed": f"{by} responds to writes",
    }
    return sentences.get(step.name, f"{by}: {step.name}")


def render_election(election: Election, nodes: Sequence[str], steps_max: int) -> Group:
    """Renders a lane for each node, and at most `steps_max` steps below the lanes."""
    steps = election.steps
    if election.resumed_s is not None and election.leader is not None:
        resumed = Step(election.resumed_s, election.leader, "resumed", election.leader)
        steps = sorted([*steps, resumed], key=lambda each: each.at_s)
    late_s = (election.resumed_s or election.ended_s or inf) + LATE_SECONDS_MAX
    end_s = max([*(each.at_s for each in steps if each.at_s <= late_s), election.began_s + 0.001])
    length_s = (end_s - election.began_s) * (1 + AFTER_FRACTION)
    # Leave out the steps of nodes that learned the result late.
    steps = [step for step in steps if step.at_s <= election.began_s + length_s]
    name_width = max(map(len, nodes), default=0)
    width = max(WIDTH_MIN, min(WIDTH_MAX, get_terminal_size().columns - name_width - 2))
    lanes = []
    for node in nodes:
        lane = Text(f"{visible(node):<{name_width}}  ")
        for look in _lane(election, node, steps, length_s, width):
            lane.append(look.letter, look.style)
        lanes.append(lane)
    axis = Text(" " * (name_width + 2) + _axis(length_s * 1000, width), "dim")
    legend = Text(" " * name_width)
    for look, meaning in LEGEND.items():
        legend.append(f"  {look.letter}", look.style).append(f" {meaning}", "dim")
    # If the steps do not fit, show the first and the last ones.
    ends = steps_max // 2
    shown = steps if len(steps) <= steps_max else [*steps[: steps_max - ends], *steps[len(steps) - ends :]]
    lines = [Text(visible(f"{(step.at_s - election.began_s) * 1000:=+6.0f} ms  {describe(step)}")) for step in shown]
    return Group(*lanes, axis, legend, *lines)


def _lane(election: Election, node: str, steps: Sequence[Step], length_s: float, width: int) -> Iterator[LaneStyle]:
    """Yields the state of the node for each column."""
    own = [step for step in steps if step.by == node]
    # If a node was up when the election began, its first step is `leader_lost` or `transfer`. Otherwise it was down.
    was_there = bool(own) and own[0].name in ("leader_lost", "transfer")
    look = DOWN if not was_there else LEADER if node == election.previous else FOLLOWER
    was_killed = not was_there and node == election.previous
    if was_killed:
        yield LEADER
    for column in range(was_killed, width):
        until_s = election.began_s + length_s * (column + 1) / width
        while own and own[0].at_s <= until_s:
            look = after(own.pop(0))
        # Without a report, it is unknown how long writes waited.
        yield LEADER if look == WAITING and election.resumed_s is None else look


def _axis(length_ms: float, width: int) -> str:
    """Returns the time axis, with a label at each quarter of the width."""
    quarter = width // 4
    marks = (f"{length_ms * column / width:.0f} ms" for column in range(0, 4 * quarter, quarter))
    return "".join(f"{mark:<{quarter}}" for mark in marks)
