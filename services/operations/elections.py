"""Implements `GET /elections`, which returns the recent elections that this node has seen.

`raft.reporting.election_history` uses the node's monotonic clock. This module converts its times to wall clock time.
"""

from msgspec import Struct

from mufakat_server.raft.reporting.election_history import ElectionRecord, StepName
from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.operation import NO_NAMES, Operations, get
from mufakat_server.services.base.node.operator_state import EarlierElection

from .groups import GroupQuery, requested_groups

operations = Operations()


class ElectionStep(Struct):
    """One event of an election. `after_ms` is the time since the election began."""

    step: StepName
    after_ms: int
    term: int
    node: str


class ToldElection(Struct):
    """One election. `began_at` is in seconds since 1970, by this node's clock."""

    term: int
    leader: str | None
    previous_leader: str | None
    began_at: float
    silence_ms: int | None
    over: bool
    steps: list[ElectionStep]
    steps_left_out: int
    resumed_after_ms: int | None


class GroupElections(Struct):
    elections: list[ToldElection]
    earlier: list[EarlierElection]


class Elections(Answer, kw_only=True):
    """The last 50 elections of each group, oldest first. `now` and `began_at` are Unix seconds, by this node's clock.

    `leader` is null while there is no leader. `previous_leader` is null if this node knew no leader before.
    `silence_ms` is the time from the previous leader's last message to the start of the election. It is null if the
    time is unknown, if this node was the leader, or after a leadership transfer. `over` is true once this node
    knows that an entry of the new term is committed.

    `resumed_after_ms` is the time from the start until this node could respond to writes again. It is null until
    then, and stays null if the term ends first. The cache resumes about one read lease after the first commit if a
    node is missing, because that node might still serve old values.

    Each of the `steps` has a `node`, the time `after_ms` since the start, and one of these events: `leader_lost`;
    `transfer` (leadership transfer); `pre_vote` (this node requested pre-votes); `vote` (this node voted for `node`);
    `leader_heard` (the previous leader is still active); `elected`; `committed` (an entry of the leader's term).
    At most the first ten and the last ten steps are listed. `steps_left_out` counts the others.

    `earlier` summarizes up to 50 elections from before the node's start."""

    node: str
    now: float
    groups: dict[str, GroupElections]


@operations.answers("node.elections", get("/elections"), names=NO_NAMES, example={"group": "lock"})
async def elections(call: Call, body: GroupQuery) -> Elections:
    """List the recent elections of each group, as this node saw them.

    Elections from before the node's start are only summarized.
    """
    context = call.context
    now, now_ms = context.environment.wall_us() / 1_000_000, context.environment.clock_ms()
    return Elections(
        node=context.node_id,
        now=now,
        groups={
            group: GroupElections(
                [_convert(each, now, now_ms) for each in context.admins[group].elections()],
                context.operator.earlier_elections.get(group, []),
            )
            for group in requested_groups(call, body.group)
            if group in context.admins
        },
    )


def _convert(record: ElectionRecord, now: float, now_ms: int) -> ToldElection:
    return ToldElection(
        term=record.term,
        leader=record.leader or None,
        previous_leader=record.previous_leader or None,
        began_at=round(now - (now_ms - record.began_ms) / 1000, 3),
        silence_ms=record.silence_ms,
        over=record.over,
        steps=[ElectionStep(step.name, step.at_ms - record.began_ms, step.term, step.node) for step in record.steps],
        steps_left_out=record.steps_left_out,
        resumed_after_ms=None if record.resumed_ms is None else record.resumed_ms - record.began_ms,
    )
