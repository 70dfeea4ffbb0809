"""Finds frequent elections and differing clocks in the responses to `node.elections`."""

from collections.abc import Collection, Iterator, Mapping

from msgspec import Struct

from ..cluster_view import ClusterView, NodeView
from ..output import seconds
from .finding import Finding
from .health import overloaded

#: Node clocks that differ by more than this are reported. The value allows for the latency of the responses.
CLOCKS_SECONDS = 5.0
#: A group is reported if it had this many elections within this time. Transfers of the leadership do not count.
ELECTIONS_MANY = 5
ELECTIONS_SECONDS = 600.0
#: Older transfers are ignored, because a restored group repeats terms. The extra minute is for a node that noticed
#: the same election later.
TRANSFERS_SECONDS = ELECTIONS_SECONDS + 60


class _Step(Struct, frozen=True):
    step: str


class _Election(Struct, frozen=True):
    term: int
    began_at: float
    steps: tuple[_Step, ...]

    @property
    def is_transfer(self) -> bool:
        return any(each.step == "transfer" for each in self.steps)


class _EarlierElection(Struct, frozen=True):
    term: int
    began_at: float
    is_transfer: bool


class _GroupElections(Struct, frozen=True):
    elections: tuple[_Election, ...]
    #: The elections from before the node's start.
    earlier: tuple[_EarlierElection, ...] = ()


class ElectionsReport(Struct, frozen=True):
    """The response to `node.elections`. Times are by the node's clock."""

    now: float
    groups: dict[str, _GroupElections]


def frequent_elections(
    elections: Mapping[str, ElectionsReport], view: ClusterView[NodeView], partitioned: Collection[str]
) -> Iterator[Finding]:
    responses, sick = view.reports, view.sick.keys() - view.sick_with("wrong_clock")
    counts: dict[str, set[int]] = {}
    # Each rolling restart transfers the leadership several times. Not every node can tell that from a lost leader.
    transfers: dict[str, set[int]] = {}
    for response in elections.values():
        for group, known in response.groups.items():
            seen: list[_Election | _EarlierElection] = [*known.earlier, *known.elections]
            for each in seen:
                if each.is_transfer and each.began_at > response.now - TRANSFERS_SECONDS:
                    transfers.setdefault(group, set()).add(each.term)
                elif each.began_at > response.now - ELECTIONS_SECONDS:
                    counts.setdefault(group, set()).add(each.term)
    for group, counted in counts.items():
        terms = counted.difference(transfers.get(group, ()))
        if len(terms) >= ELECTIONS_MANY and group not in partitioned:
            what = f"`{group}` had {len(terms)} elections in the last {seconds(ELECTIONS_SECONDS)}."
            why = "A node or the network is overloaded, or nodes are crashing."
            if blocked := _recent_step_down(view, group, terms):
                why = f"A link that loses large packets is a likely cause: {blocked}."
            elif slow := [node for node in overloaded(responses) if group in responses[node].groups]:
                why = f"The pauses of {', '.join(slow)} are a likely cause."
            elif causes := [each.id for each in view.members(group) if each.id in sick]:
                why = f"The sickness of {', '.join(causes)} is a likely cause."
            elif any(report.partitions_allowed for report in responses.values()):
                why += " Requested partitions also cause elections."
            yield Finding(what, f"{why} See `mufakat watch`.")


def _recent_step_down(view: ClusterView[NodeView], group: str, terms: Collection[int]) -> str:
    """Describes a step-down over a blocked link that has caused the election of one of `terms`, if there is one."""
    for node in view.members(group):
        if (state := node.report_of(group)) and state.step_down_reason and state.last_step_down_term + 1 in terms:
            return f"{node.id} stepped down {state.step_down_reason}"
    return ""


def clocks(elections: Mapping[str, ElectionsReport]) -> Iterator[Finding]:
    """Finds the differences that make no node sick, for example between only two nodes."""
    times = sorted((response.now, node) for node, response in elections.items())
    if times and times[-1][0] - times[0][0] > CLOCKS_SECONDS:
        (behind_s, behind), (ahead_s, ahead) = times[0], times[-1]
        what = f"The clock of {ahead} is {seconds(ahead_s - behind_s)} ahead of the clock of {behind}."
        yield Finding(
            what,
            "Synchronize both clocks with NTP. With two nodes, dates follow the leader's clock. Schedules, "
            "`not_before` and expiry dates can then be early or late.",
        )
