"""What every node answers about itself: health, readiness and status.

The rule of the file: nothing here waits for the cluster. These operations tell the truth about this node at this
moment, also while there is no leader and no quorum.
"""

import os
from dataclasses import asdict
from typing import TYPE_CHECKING, Literal

import msgspec
from msgspec import UNSET, Struct, UnsetType

from mufakat_server.raft.core.types import Role
from mufakat_server.services.api.answers import Answer
from mufakat_server.services.api.call import Call
from mufakat_server.services.api.errors import refused
from mufakat_server.services.api.operation import Operations, get
from mufakat_server.services.api.other_nodes import members_of
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.replicated.machine import machine_of
from mufakat_server.services.version import VERSION

if TYPE_CHECKING:
    from mufakat_server.raft.node import RaftNode
    from mufakat_server.raft.status import NodeStatus

RoleName = Literal["follower", "candidate", "leader"]

#: Role as `/health` and `raft_role` number it: asking for pre-votes counts as campaigning.
ROLE_NUMBERS = {Role.FOLLOWER: 0, Role.CANDIDATE: 1, Role.PRE_CANDIDATE: 1, Role.LEADER: 2}
_ROLE_NAMES: tuple[RoleName, ...] = ("follower", "candidate", "leader")

operations = Operations()


class NoQuery(Struct):
    """Nothing is asked: whatever a load balancer or a browser adds is not looked at."""


class GroupHealth(Struct, kw_only=True):
    """Of one group: `role` is 0 follower, 1 candidate, 2 leader."""

    ok: bool = True
    status: Literal["ok"] = "ok"
    id: str
    node: str
    role: int | UnsetType = UNSET
    role_name: RoleName | UnsetType = UNSET
    term: int | UnsetType = UNSET
    leader: str | UnsetType | None = UNSET
    commit_index: int | UnsetType = UNSET
    applied_index: int | UnsetType = UNSET


class Health(GroupHealth, kw_only=True):
    """200 while the process works: `id`, `role` (0 follower, 1 candidate, 2 leader), `term`, `leader`,
    `commit_index`, `applied_index`, and the same per group under `groups`; `cluster`: the cluster's id, null where
    the node knows none."""

    cluster: str | None
    groups: dict[str, GroupHealth]


class Alive(Answer, kw_only=True):
    """200 while the event loop turns."""

    id: str


class ReadyNode(Answer, kw_only=True):
    """200 where in every group this node votes, knows a leader and lacks at most 1,000 of the entries that it knows
    the leader to have committed, and no snapshot is on its way; else 503 with `reasons`. After its start, a node
    is ready only once it has applied everything that the group had committed by then."""

    id: str


class GroupStatus(GroupHealth, kw_only=True):
    """All that is known of one group: what `/health` says, and what else the replica and its core tell."""

    vote: str | None
    first_index: int
    last_index: int
    durable_index: int
    voters: list[str]
    learners: list[str]
    elections: int
    leader_changes: int
    rejected_messages: int
    heard_commit_index: int
    cluster_time_ms: int
    not_ready_reason: str
    connected: list[str]
    proposals: int
    reads: int
    stalls: int
    uptime_s: float
    log_bytes: int
    snapshot_index: int
    #: None until it has one.
    life: str | None
    log_memory_bytes: int
    proposals_bytes: int
    membership: Literal["voter", "learner", "none"]
    #: Of the log: what all members know, and what this node knows.
    version: int
    known: int
    #: Entries that this node knows to be committed and has not applied.
    lag: int
    disk_full: bool
    read_lease_ms: int | None
    ready: bool


class Disk(Struct):
    """Of the data directory's file system, as found a few seconds ago."""

    free_bytes: int
    total_bytes: int


class Status(Answer, kw_only=True):
    """Members, roles, terms, indexes, sizes, uptime, version, `warnings`; `authentication`: whether tokens are asked
    for; `disk`: `free_bytes` and `total_bytes` of the data directory's file system, as found a few seconds ago, null
    while that is not known; `cluster` as in `/health`; of the node's process `pid` and `data_dir`. Of each group its
    `life`, null until it has one ([membership](membership.md)); `membership`: `voter`, `learner` or `none`; `lag`:
    entries that this node knows to be committed and has not applied; `disk_full`; `version`: that of its log, which
    all its members know, and `known`: the one that this node does ([design](design.md#versions)). `certificates`: in
    how many seconds those end that it shows to `clients` and `peers`, where they use [TLS](tls.md). `redis`: the
    `host:port` at which it serves Redis's clients, null if it does not."""

    id: str
    node: str
    cluster: str | None
    pid: int
    data_dir: str
    version: str
    uptime_s: float
    members: dict[str, str | None]
    groups: dict[str, GroupStatus]
    not_ready: dict[str, str]
    refused: dict[str, str]
    authentication: bool
    disk: Disk | None
    certificates: dict[str, float]
    redis: str | None
    warnings: list[str]


@operations.answers("node.health", get("/health"), right="public")
async def health(call: Call, body: NoQuery) -> Health:
    """Tell how this node is, and its role in each group.

    The flat fields are the first group's.
    """
    context = call.context
    groups = {group: _group_health(context, node.status()) for group, node in _nodes(context)}
    flat = next(iter(groups.values()), GroupHealth(id=context.node_id, node=context.node_id))
    return Health(**msgspec.structs.asdict(flat), cluster=context.cluster.id or None, groups=groups)


@operations.answers("node.livez", get("/livez"), right="public")
async def livez(call: Call, body: NoQuery) -> Alive:
    """Tell that this node's event loop turns."""
    return Alive(id=call.context.node_id)


@operations.answers("node.readyz", get("/readyz"), refuses=("not_ready",), right="public")
async def readyz(call: Call, body: NoQuery) -> ReadyNode:
    """Tell whether this node can serve all its groups."""
    reasons = _reasons_not_ready(call.context)
    if reasons:
        listed = "; ".join(f"{group}: {reason}" for group, reason in reasons.items())
        raise refused("not_ready", f"Not ready ({listed}); use another node or wait.", reasons=reasons)
    return ReadyNode(id=call.context.node_id)


@operations.answers("node.status", get("/status"))
async def status(call: Call, body: NoQuery) -> Status:
    """Tell all that this node knows of itself and its groups."""
    context = call.context
    statuses = {group: node.status() for group, node in _nodes(context)}
    return Status(
        id=context.node_id,
        node=context.node_id,
        cluster=context.cluster.id or None,
        pid=os.getpid(),
        data_dir=context.data_dir,
        version=VERSION,
        uptime_s=max((each.uptime_ms for each in statuses.values()), default=0) / 1000,
        members=members_of(context, statuses.values()),
        groups={group: _group_status(context, group, each) for group, each in statuses.items()},
        not_ready=_reasons_not_ready(context),
        refused={group: damage.problem for group, damage in context.damaged.items()},
        authentication=bool(context.settings.auth_tokens),
        disk=None if context.disk_space is None else msgspec.convert(asdict(context.disk_space), Disk),
        certificates=context.encryption.seconds_left(context.environment.wall_us() / 1_000_000),
        redis=context.settings.redis_address if context.serves_redis else None,
        warnings=warnings(context),
    )


def warnings(context: NodeContext) -> list[str]:
    """What an operator should know about how this node is set up."""
    settings = context.settings
    found = context.encryption.warnings(context.environment.wall_us() / 1_000_000, is_optional=settings.tls_optional)
    if not settings.auth_tokens:
        found.append("authentication is off: whoever reaches this port may do anything; set MUFAKAT_AUTH_TOKENS")
    if is_alone(context):
        found.append("this node is alone: nothing survives the loss of its disk; name more nodes in MUFAKAT_CLUSTER")
    return found


def is_alone(context: NodeContext) -> bool:
    """Whether no other node is known to it: neither by its settings, nor as a member of a group."""
    if context.settings.peers or context.settings.join:
        return False
    groups = [node.status().core for node in context.nodes.values()]
    return all(len(group.voters) + len(group.learners) <= 1 for group in groups)


def _nodes(context: NodeContext) -> list[tuple[str, "RaftNode"]]:
    """The replicas that have started, in the order of the settings."""
    return [(group, context.nodes[group]) for group in context.settings.groups if group in context.nodes]


def _reasons_not_ready(context: NodeContext) -> dict[str, str]:
    reasons = {group: "has not started yet" for group in context.settings.groups}
    for group, node in _nodes(context):
        reason = node.status().not_ready_reason
        # What the group says to a node with another one's name is for that other one, such as to remove it.
        reasons[group] = reason and (context.namesake or reason)
    reasons.update((group, str(damage)) for group, damage in context.damaged.items())
    return {group: reason for group, reason in reasons.items() if reason}


def _group_health(context: NodeContext, found: "NodeStatus") -> GroupHealth:
    number = ROLE_NUMBERS[found.core.role]
    return GroupHealth(
        id=context.node_id,
        node=context.node_id,
        role=number,
        role_name=_ROLE_NAMES[number],
        term=found.core.term,
        leader=found.core.leader or None,
        commit_index=found.core.commit_index,
        applied_index=found.applied_index,
    )


def _group_status(context: NodeContext, group: str, found: "NodeStatus") -> GroupStatus:
    """The fields of `/health` and what else the replica, its core and its machine tell, under their own names."""
    machine = machine_of(context.nodes[group])
    further = {**asdict(found), "version": machine.version, "known": machine.known}
    core = further.pop("core")
    core["vote"] = core["vote"] or None
    further["life"] = further["life"] or None
    further["uptime_s"] = further.pop("uptime_ms") / 1000
    health = msgspec.structs.asdict(_group_health(context, found))
    return msgspec.convert({**core, **further, "ready": found.ready, **health}, GroupStatus)
