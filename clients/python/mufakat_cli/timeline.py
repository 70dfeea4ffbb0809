"""Merges the nodes' reports of an election into one timeline, in which no effect comes before its cause.

Reports with the same Raft group and final term belong to one election. The clock offsets are only estimates, so the
rules of Raft decide the order. The duration is measured on a single node's clock. The web page's
`election_timeline.js` uses the same method, and both are tested with the same cases.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any, NamedTuple

from .site import NodeResponses

#: A step up to this long before the start is moved to the start. An earlier step is from a node that was cut off.
EARLY_SECONDS_MAX = 1.0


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
        ended_s: time of the new leader's first commit; None before that.
        resumed_s: time from which clients got responses to writes again. None if no node has reported it.
        is_measured: True if `began_s` is the old leader's last message.
        continues_pause: True if the old leader may never have responded to a write, so that the pause began earlier.
    """

    group: str
    term: int
    began_s: float
    previous: str | None = None
    leader: str | None = None
    steps: list[Step] = field(default_factory=list)
    resumed_s: float | None = None
    is_measured: bool = False
    continues_pause: bool = False

    @property
    def ended_s(self) -> float | None:
        return next((step.at_s for step in self.steps if step.name == "committed"), None)


@dataclass(slots=True, eq=False)
class _Event:
    """A step whose time is still being corrected."""

    at_s: float
    by: str
    name: str
    of: str
    term: int
    causes: list[_Event] = field(default_factory=list)


class _Report(NamedTuple):
    """One node's record from `node.elections`, and its steps."""

    record: Mapping[str, Any]
    events: list[_Event]


def elections_of(
    responses: NodeResponses, offsets_s: Mapping[str, float], voter_counts: Mapping[str, int]
) -> list[Election]:
    """Returns all reported elections, newest first.

    Args:
        offsets_s: the time by which this host's clock is ahead, by node.
        voter_counts: the number of voters, by group. The default is the number of reports.
    """
    found: dict[tuple[str, int], list[_Report]] = {}
    for by, group, record in _records(responses):
        began_s = record["began_at"] + offsets_s[by]
        events = [
            _Event(began_s + each["after_ms"] / 1000, by, each["step"], each["node"], each["term"])
            for each in record["steps"]
        ]
        # A node that has only lost its leader reports that leader's term, but not that term's election.
        if any(each.term == record["term"] and each.name in ("vote", "elected") for each in events):
            found.setdefault((group, record["term"]), []).append(_Report(record, events))
    merged = [_merge(group, found[group, term], voter_counts) for group, term in sorted(found)]
    for before, election in pairwise(merged):
        election.continues_pause = before.group == election.group and before.resumed_s is None
    return sorted(merged, key=lambda each: each.began_s, reverse=True)


def _records(responses: NodeResponses) -> Iterator[tuple[str, str, Mapping[str, Any]]]:
    for by, response in responses.items():
        if isinstance(response, dict):
            for group, known in response["groups"].items():
                for each in known["elections"]:
                    yield by, group, each


def _merge(group: str, reports: Sequence[_Report], voter_counts: Mapping[str, int]) -> Election:
    voter_count = voter_counts.get(group, len(reports))
    events = sorted((each for report in reports for each in report.events), key=lambda each: each.at_s)
    for _, own in reports:
        for index, event in enumerate(own):
            event.causes = [*own[:index][-1:], *_causes_at_other_nodes(event, events, voter_count)]
    _align_clocks(reports)
    events = _in_causal_order(events)
    ended_s = next((each.at_s for each in events if each.name == "committed"), None)
    witnesses = _witnesses(reports)
    length_ms, wait_ms = _length_ms(witnesses, reports), _wait_ms(reports)
    if ended_s is None or length_ms is None:
        began_s = min(own[0].at_s - (record["silence_ms"] or 0) / 1000 for record, own in reports)
    else:
        began_s = ended_s - length_ms / 1000
    for event in events:
        if began_s - EARLY_SECONDS_MAX <= event.at_s < began_s:
            event.at_s = began_s
    return Election(
        group,
        reports[0].record["term"],
        began_s,
        previous=witnesses[0].record["previous_leader"] if witnesses else None,
        leader=next((record["leader"] for record, _ in reports if record["leader"]), None),
        steps=[Step(each.at_s, each.by, each.name, each.of) for each in events],
        resumed_s=None if ended_s is None or wait_ms is None else ended_s + wait_ms / 1000,
        is_measured=length_ms is not None,
    )


def _witnesses(reports: Sequence[_Report]) -> list[_Report]:
    """Returns the reports of the nodes that knew the latest previous leader."""
    knowing = [each for each in reports if each.record["previous_leader"]]
    latest = max((each.events[0].term for each in knowing), default=0)
    return [each for each in knowing if each.events[0].term == latest]


def _length_ms(witnesses: Sequence[_Report], reports: Sequence[_Report]) -> int | None:
    """Returns the time from the previous leader's last message to the first commit, or None if no node saw both.

    The shortest measurement is the best, because a node can lose the leader early or learn of the commit late.
    """
    winner = [step for record, own in reports if own[0].by == record["leader"] for step in record["steps"]]
    # A node that was frozen reads all messages at once, so it measures less than the winner's own campaign.
    least = min((winner[-1]["after_ms"] - each["after_ms"] for each in winner if each["step"] == "vote"), default=0)
    lengths: list[int] = [
        (record["silence_ms"] or 0) + record["steps"][-1]["after_ms"]
        for record, own in witnesses
        if own[-1].name == "committed" and (record["silence_ms"] is not None or own[0].name == "transfer")
    ]
    return min((each for each in lengths if each >= least), default=None)


def _wait_ms(reports: Sequence[_Report]) -> int | None:
    """Returns the time from the first commit until writes resumed, or None if no node has reported it.

    The winner's measurement is the best, because the other nodes learn of both events from its messages. A node that
    did not vote may have been frozen, and then learns of both at once.
    """
    waits: dict[str, int] = {
        own[0].by: record["resumed_after_ms"] - record["steps"][-1]["after_ms"]
        for record, own in reports
        if record["resumed_after_ms"] is not None and any(each.name == "vote" for each in own)
    }
    winners = (waits[record["leader"]] for record, _ in reports if record["leader"] in waits)
    return next(winners, min(waits.values(), default=None))


def _causes_at_other_nodes(event: _Event, events: Sequence[_Event], voter_count: int) -> list[_Event]:
    related = [each for each in events if (each.of, each.term) == (event.of, event.term) and each.by != event.by]
    if event.by != event.of and event.name in ("vote", "elected", "committed"):
        # The candidate votes, wins and commits before another node can learn of it.
        return [each for each in related if (each.by, each.name) == (event.of, event.name)]
    # The winner needs the votes of a majority, and then a majority that follows it. The other nodes may be later.
    needed = {"elected": "vote", "committed": "elected"}.get(event.name)
    voters = {each.by for each in related if each.name == "vote"}
    return [each for each in related if each.name == needed and each.by in voters][: voter_count // 2]


def _align_clocks(reports: Sequence[_Report]) -> None:
    """Delays whole reports until their steps follow their causes. This keeps the intervals that a node measured."""
    for _, events in [*reports] * len(reports):
        delay_s = max([0.0, *(cause.at_s - event.at_s for event in events for cause in event.causes)])
        for event in events:
            event.at_s += delay_s


def _in_causal_order(events: Sequence[_Event]) -> list[_Event]:
    """Sorts by time, with causes first at equal times. Delays single steps if no offset fits a whole report."""
    seen: set[_Event] = set()
    ordered: list[_Event] = []

    def visit(event: _Event) -> None:
        if event not in seen:
            seen.add(event)
            for cause in event.causes:
                visit(cause)
                event.at_s = max(event.at_s, cause.at_s)
            ordered.append(event)

    for event in events:
        visit(event)
    return sorted(ordered, key=lambda each: each.at_s)
