"""Implements `GET /log`, which describes the last entries of this node's Raft log.

The operation reads only local memory, so it also works on a node that is partitioned. Descriptions are built for each
request, so they cost nothing while no client asks.
"""

from typing import Annotated

from msgspec import Meta, Struct

from mufakat_server.raft.core.types import Entry
from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.operation import NO_NAMES, Operations, get

from ..groups import OneGroup, single_group
from ..status import RoleName, role_name_of
from .descriptions import describe_entry

ENTRIES_DEFAULT = 20
ENTRIES_MAX = 100
INDEX_MAX = 2**63 - 1

operations = Operations()


class LogQuery(OneGroup):
    limit: Annotated[int, Meta(ge=1, le=ENTRIES_MAX, description="the number of entries")] = ENTRIES_DEFAULT
    to: Annotated[int, Meta(ge=0, le=INDEX_MAX, description="the highest index to list; 0 is the end of the log")] = 0


class LogEntry(Struct):
    index: int
    term: int
    description: str
    #: False if this node does not know yet that the entry is committed.
    committed: bool


class Log(Answer, kw_only=True):
    """This node's log of one group. Each of the `entries` has `index`, `term`, `committed` and a `description`, which
    never contains values. Entries before `first_index` exist only in a snapshot. `overwritten` lists up to 32
    uncommitted entries that a later leader has replaced, since this node last started or received a snapshot."""

    node: str
    group: str
    role_name: RoleName
    term: int
    leader: str | None
    first_index: int
    last_index: int
    commit_index: int
    applied_index: int
    entries: list[LogEntry]
    overwritten: list[LogEntry]


@operations.answers("node.log", get("/log"), names=NO_NAMES, refuses=("storage_failed",), example={"group": "lock"})
async def read_log(call: Call, body: LogQuery) -> Log:
    """List the last entries of this node's Raft log.

    A token with prefixes sees only its own names.
    """
    group = single_group(call, body.group)
    status, admin = call.context.nodes[group].status(), call.context.admins[group]

    def described(entry: Entry, *, committed: bool) -> LogEntry:
        return LogEntry(entry.index, entry.term, describe_entry(entry, call.prefixes), committed)

    entries = admin.entries(body.to or status.last_index, body.limit)
    return Log(
        node=call.context.node_id,
        group=group,
        role_name=role_name_of(status.role),
        term=status.term,
        leader=status.leader or None,
        first_index=status.first_index,
        last_index=status.last_index,
        commit_index=status.commit_index,
        applied_index=status.applied_index,
        entries=[described(entry, committed=entry.index <= status.commit_index) for entry in entries],
        overwritten=[described(entry, committed=False) for entry in admin.overwritten_entries()[-body.limit :]],
    )
