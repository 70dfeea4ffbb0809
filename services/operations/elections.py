"""What this node remembers of the elections of its groups.

The rule of the file: `raft.election_history` knows times by the node's own clock only, and they become times of day here.
"""

from msgspec import Struct

from mufakat_server.raft.election_history import ElectionRecord, StepName
from mufakat_server.services.api.answers import Answer
from mufakat_server.services.api.call import Call
from mufakat_server.services.api.operation import Operations, get
from mufakat_server.services.operations.groups import GroupQuery, asked_groups

operations = Operations()


class ElectionStep(Struct):
    """`after_ms` counts from the beginning of the election."""

    step: StepName
    after_ms: int
    term: int
    node: str


class ToldElection(Struct):
    """Times are seconds since 1970 by this node's clock."""

    term: int
    leader: str | None
    previous_leader: str | None
    began_at: float
    silence_ms: int | None
    over: bool
    steps: list[ElectionStep]
    steps_left_out: int


class GroupElections(Struct):
    elections: list[ToldElection]


class Elections(Answer, kw_only=True):
    """By group the last 50 elections, the newest last; `now` and `began_at` are seconds since 1970 by this node's
    clock. `leader` is null while nobody leads, `previous_leader` where this node knew none. `silence_ms`: how long
    that leader had not been heard when the election began; null where that is not known, or it was this node, or it
    handed over. `over`: an entry of the new term is known to be committed here, so the group takes writes again. Each
    of the `steps` has a `node` and says, `after_ms` after the beginning, what this node did or saw: `leader_lost`;
    `transfer`, the leader handed over; `pre_vote`, it asked whether it could win; `vote`, it voted for `node`;
    `leader_heard`, the lost leader leads still; `elected`; `committed`, an entry of the leader's term. Of an election
    with over 20 steps the first ten and the last ten are told, and `steps_left_out` counts the others."""

    node: str
    now: float
    groups: dict[str, GroupElections]


@operations.answers("node.elections", get("/elections"), example={"group": "lock"})
async def elections(call: Call, body: GroupQuery) -> Elections:
    """Tell the last elections of each group, as this node saw them.

    Elections of before its start are not known to it.
    """
    context = call.context
    now, now_ms = context.environment.wall_us() / 1_000_000, context.environment.clock_ms()
    return Elections(
        node=context.node_id,
        now=now,
        groups={
            group: GroupElections([_told(each, now, now_ms) for each in context.nodes[group].elections.records()])
            for group in asked_groups(call, body.group)
            if group in context.nodes
        },
    )


def _told(record: ElectionRecord, now: float, now_ms: int) -> ToldElection:
    return ToldElection(
        term=record.term,
        leader=record.leader or None,
        previous_leader=record.previous_leader or None,
        began_at=round(now - (now_ms - record.began_ms) / 1000, 3),
        silence_ms=record.silence_ms,
        over=record.over,
        steps=[ElectionStep(step.name, step.at_ms - record.began_ms, step.term, step.node) for step in record.steps],
        steps_left_out=record.steps_left_out,
    )
