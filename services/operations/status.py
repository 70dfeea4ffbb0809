"""Implements `/health`, `/livez`, `/readyz` and `/status`.

These operations report only local state and never wait for the cluster, so they work without a leader or quorum.
"""

import os
from typing import TYPE_CHECKING, Literal

import msgspec
from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import asdict

from mufakat_server.raft.core.types import Role
from mufakat_server.raft.health.sickness import Cause
from mufakat_server.raft.readiness import Reason, ReasonCode
from mufakat_server.services.base.api.advertising import redis_address_for, site_for
from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.api.operation import NO_NAMES, Operations, get
from mufakat_server.services.base.api.other_nodes import members_of
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.node.event_loop_pauses import RecentPauses
from mufakat_server.services.base.version import VERSION

from .overload import Overload, overload_of
from .partitions import PartitionState, partition_of

if TYPE_CHECKING:
    from mufakat_server.raft.reporting.status import NodeStatus
    from mufakat_server.services.base.replicated.replica import Replica

RoleName = Literal["follower", "candidate", "leader"]

#: The role numbers of `/health` and of the metric `raft_role`. A pre-candidate counts as a candidate.
ROLE_NUMBERS = {Role.FOLLOWER: 0, Role.CANDIDATE: 1, Role.PRE_CANDIDATE: 1, Role.LEADER: 2}
_ROLE_NAMES: tuple[RoleName, ...] = ("follower", "candidate", "leader")

operations = Operations()


class NoQuery(Struct):
    """This operation has no parameters. Parameters that a load balancer or a browser adds are ignored."""


class GroupHealth(Struct, kw_only=True):
    """The health of one group. `role` is 0 for a follower, 1 for a candidate and 2 for a leader."""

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
    """Status 200 while the process works. The fields are `id`, `role` (0 follower, 1 candidate, 2 leader), `term`,
    `leader`, `commit_index` and `applied_index`; `groups` has the same fields for each group. `cluster` is the
    cluster id, or null if the node has none."""

    cluster: str | None
    groups: dict[str, GroupHealth]


class Alive(Answer, kw_only=True):
    """Status 200 while the event loop runs."""

    id: str


class ReadyNode(Answer, kw_only=True):
    """Status 200 if this node is ready in every group, and otherwise 503 with `reasons`. A ready node is a voter,
    knows a leader, is not receiving a snapshot, and is at most 1,000 entries behind the leader's last known commit
    index. It has also applied everything that the group had committed when the node started, and its disk is
    neither full nor stuck. Its link to the leader is not blocked, and the log version is high enough."""

    id: str


class GroupStatus(GroupHealth, kw_only=True):
    """The status of one group: the fields of `/health`, plus details of the replica and its Raft state."""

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
    #: True if the group does not accept this node until an operator acts, as `not_ready_reason` says.
    needs_operator: bool
    connected: list[str]
    proposals: int
    reads: int
    stalls: int
    election_timeout_ms: int
    uptime_s: float
    log_bytes: int
    snapshot_index: int
    #: The group identity: a unique id of the group's data, which changes with each restore or recovery.
    life: str | None
    log_memory_bytes: int
    proposals_bytes: int
    membership: Literal["voter", "learner", "none"]
    #: Versions of the log format: the group uses `version`, and this node supports all versions up to `known`.
    version: int
    known: int
    #: Number of committed entries that this node has not applied yet.
    lag: int
    peer_lags: dict[str, int]
    disk_full: bool
    #: Why this node has released its clients because of a blocked link, or "".
    blocked_reason: str
    #: Why this node has last stepped down because of blocked links, or "", and its term at that time, or 0.
    step_down_reason: str
    step_down_term: int
    damaged_payloads: int
    read_lease_ms: int | None
    ready: bool


class Disk(Struct):
    """The space on the data directory's file system, measured a few seconds ago. The data stops growing when less
    than `margin_bytes` is free."""

    free_bytes: int
    total_bytes: int
    margin_bytes: int = 0


class Memory(Struct):
    """The memory of a process that has a limit. `needed_bytes` is the limit that the data limits of its groups need,
    or 0 until the node has caught up."""

    used_bytes: int
    limit_bytes: int
    needed_bytes: int


class SickNode(Struct):
    """A node that is clearly worse than its peers. The three texts are for people, and may change."""

    cause: Cause
    problem: str
    evidence: str
    advice: str


class NotReadyCode(Struct):
    """Why a node is not ready in a group. `progress` grows while the node advances: it is a percentage, or for
    `behind` the negative number of entries. It is null if the step is not measured. A release may add codes."""

    code: ReasonCode
    progress: int | None


class Status(Answer, kw_only=True):
    """Members, roles, terms, indexes, sizes, uptime, version and `warnings`. `authentication` is true if tokens are
    required. `disk` has the `free_bytes` and `total_bytes` of the data directory's file system, measured a few
    seconds ago, or is null if they are unknown. `cluster` is as in `/health`. `pid` and `data_dir` describe the
    node's process. `certificates` has the seconds until the TLS certificates for `clients` and `peers`
    or their CAs expire. `certificate_authorities` has the same for the CAs alone, if the node knows them.
    `peer_refusals` has the reason for each peer to which the cluster secret, TLS, an old release or another node at
    its address prevents a connection.
    `redis` is the `host:port` of the Redis listener, or null if it is disabled. `redis_problem` says why an
    enabled listener is off, or is null. `token_file_problem` says why the token file
    is unusable, or is null. `refused` maps each group with damaged data to the problem. `too_new` maps
    each group with data from a newer release to the release to install. Each item of `groups` has these fields, among
    others. `life` is the group identity, or null until there is one. `membership` is `voter`,
    `learner` or `none`. `lag` counts the committed entries that this node has not applied. On the leader, `peer_lags`
    has the number of entries that each other member lacks. It is a lower bound for a member that has never answered
    this leader. `disk_full` tells whether the disk is full. `known` is the highest log version
    that this node supports. `version` is the one in use; all members support it. `election_timeout_ms` is the current
    minimum election timeout. The node's `pauses` and `overload` describe a busy host.
    `partition` is as in the response of `/admin/partition`, or null. `partitions_allowed` tells whether the node
    accepts that request. A group's `damaged_payloads` counts the payloads that this node
    knows to be damaged or missing. `initial_members` and `added_nodes` have the nodes of `MUFAKAT_CLUSTER` and
    `MUFAKAT_ADDED_NODES`, and `site` has the known addresses of each group. `empty` lists the groups in which the
    node has no data. `sick` has the sick nodes that this node knows, which may include itself.
    `memory` is null unless the node has a memory limit. `not_ready` says for each group why the node is not ready.
    These texts may change, so programs use `not_ready_codes`."""

    id: str
    node: str
    cluster: str | None
    pid: int
    data_dir: str
    version: str
    uptime_s: float
    members: dict[str, str | None]
    initial_members: dict[str, str]
    added_nodes: dict[str, str]
    site: dict[str, list[str]]
    groups: dict[str, GroupStatus]
    empty: list[str]
    not_ready: dict[str, str]
    not_ready_codes: dict[str, NotReadyCode]
    refused: dict[str, str]
    too_new: dict[str, str]
    authentication: bool
    disk: Disk | None
    memory: Memory | None
    certificates: dict[str, float]
    certificate_authorities: dict[str, float]
    peer_refusals: dict[str, str]
    redis: str | None
    redis_problem: str | None
    token_file_problem: str | None
    warnings: list[str]
    pauses: RecentPauses
    overload: Overload | None
    sick: dict[str, SickNode]
    partition: PartitionState | None
    partitions_allowed: bool


@operations.answers("node.health", get("/health"), names=NO_NAMES, right="public")
async def health(call: Call, body: NoQuery) -> Health:
    """Get this node's health and its role in each group.

    The top-level fields describe the first group.
    """
    context = call.context
    groups = {group: _group_health(context, node.status()) for group, node in _nodes(context)}
    flat = next(iter(groups.values()), GroupHealth(id=context.node_id, node=context.node_id))
    return Health(**asdict(flat), cluster=context.host_state.reported_cluster_id, groups=groups)


@operations.answers("node.livez", get("/livez"), names=NO_NAMES, right="public")
async def livez(call: Call, body: NoQuery) -> Alive:
    """Check that this node's event loop is running."""
    return Alive(id=call.context.node_id)


@operations.answers("node.readyz", get("/readyz"), names=NO_NAMES, refuses=("not_ready",), right="public")
async def readyz(call: Call, body: NoQuery) -> ReadyNode:
    """Check whether this node can serve all its groups."""
    reasons = {group: reason.text for group, reason in _reasons_not_ready(call.context).items()}
    if reasons:
        listed = "; ".join(f"{group}: {reason}" for group, reason in reasons.items())
        raise refused("not_ready", f"Not ready ({listed}); use another node or wait.", reasons=reasons)
    return ReadyNode(id=call.context.node_id)


@operations.answers("node.status", get("/status"), names=NO_NAMES)
async def status(call: Call, body: NoQuery) -> Status:
    """Get the detailed status of this node and its groups."""
    context = call.context
    statuses = {group: node.status() for group, node in _nodes(context)}
    reasons = _reasons_not_ready(context)
    pauses = context.loop_pauses.recent()
    space = context.space.disk_space
    memory = Memory(
        context.environment.resident_bytes(), context.space.memory_limit_bytes, context.space.memory_needed_bytes
    )
    now_s = context.environment.wall_us() / 1_000_000
    return Status(
        id=context.node_id,
        node=context.node_id,
        cluster=context.host_state.reported_cluster_id,
        pid=os.getpid(),
        data_dir=context.data_dir,
        version=VERSION,
        uptime_s=max((each.uptime_ms for each in statuses.values()), default=0) / 1000,
        members=members_of(context, statuses.values()),
        initial_members=context.settings.initial_members,
        added_nodes=context.settings.added_addresses,
        site={group: list(addresses) for group, addresses in site_for(context.settings, call.authority).items()},
        groups={group: _group_status(context, group, each) for group, each in statuses.items()},
        empty=[group for group, each in statuses.items() if not each.admitted],
        not_ready={group: each.text for group, each in reasons.items()},
        not_ready_codes={group: NotReadyCode(each.code, each.progress) for group, each in reasons.items()},
        refused={group: each.problem for group, each in context.damaged.items() if not each.is_too_new},
        too_new={group: each.needs for group, each in context.damaged.items() if each.is_too_new},
        authentication=context.tokens.are_required,
        disk=None if space is None else Disk(space.free_bytes, space.total_bytes, context.space.disk_margin_bytes),
        memory=memory if memory.limit_bytes else None,
        certificates=context.encryption.seconds_left(now_s),
        certificate_authorities=context.encryption.ca_seconds_left(now_s),
        peer_refusals=context.host_state.peer_refusals(),
        redis=redis_address_for(context.settings, call.authority) if context.redis_port.is_open else None,
        redis_problem=context.redis_port.problem,
        token_file_problem=context.token_file_problem or None,
        warnings=warnings(context, statuses),
        pauses=pauses,
        overload=overload_of(pauses, statuses.values()),
        sick={
            id: SickNode(it.cause, it.problem, it.evidence, it.advice)
            for id, it in context.host_state.verdict.sick.items()
        },
        partition=partition_of(context),
        partitions_allowed=context.settings.allow_partitions,
    )


def warnings(context: NodeContext, statuses: dict[str, NodeStatus]) -> list[str]:
    """Returns warnings about risky configuration of this node."""
    settings = context.settings
    found = context.encryption.warnings(context.environment.wall_us() / 1_000_000, is_optional=settings.tls_optional)
    found += [
        f"this node cannot connect to {peer}: {why}" for peer, why in context.host_state.peer_refusals().items()
    ]
    if context.redis_port.problem:
        found.append(context.redis_port.problem)
    if context.token_file_problem:
        found.append(f"the token file is unusable: {context.token_file_problem}")
    for group, each in statuses.items():
        if count := each.damaged_payloads:
            found.append(f"{group} has damaged payloads ({count}); run `mufakat repair {context.node_id}`")
    if not context.tokens.are_required:
        found.append("authentication is off: any client of this port has full access; set MUFAKAT_AUTH_TOKENS")
    if is_alone(context):
        found.append("this is the only node: if its disk fails, all data is lost; add nodes to MUFAKAT_CLUSTER")
    return found


def is_alone(context: NodeContext) -> bool:
    """Returns True if this is the only node, both in the settings and in the membership of every group."""
    if context.settings.peers or context.settings.join:
        return False
    return all(len(node.configuration.members) <= 1 for node in context.nodes.values())


def role_name_of(role: Role) -> RoleName:
    return _ROLE_NAMES[ROLE_NUMBERS[role]]


def _nodes(context: NodeContext) -> list[tuple[str, Replica]]:
    """Returns the started replicas, in the order of the settings."""
    return [(group, context.nodes[group]) for group in context.settings.groups if group in context.nodes]


def _reasons_not_ready(context: NodeContext) -> dict[str, Reason]:
    reasons = dict.fromkeys(context.settings.groups, Reason("not_started", "has not started yet"))
    for group, node in _nodes(context):
        if (reason := node.status().not_ready) is None:
            del reasons[group]
        elif duplicate := context.host_state.duplicate_id_problem:
            # The usual reason may advise removing this id from the group, which would also remove the other node.
            reasons[group] = Reason("duplicate_id", duplicate)
        else:
            reasons[group] = reason
    for group, damage in context.damaged.items():
        reasons[group] = Reason("too_new" if damage.is_too_new else "damaged", str(damage))
    return reasons


def _group_health(context: NodeContext, found: NodeStatus) -> GroupHealth:
    return GroupHealth(
        id=context.node_id,
        node=context.node_id,
        role=ROLE_NUMBERS[found.role],
        role_name=role_name_of(found.role),
        term=found.term,
        leader=found.leader or None,
        commit_index=found.commit_index,
        applied_index=found.applied_index,
    )


def _group_status(context: NodeContext, group: str, found: NodeStatus) -> GroupStatus:
    """Combines the fields of `/health` with the status of the replica and of its state machine."""
    machine = context.nodes[group].machine
    further = {**asdict(found), "version": machine.version, "known": machine.known}
    further["vote"] = further["vote"] or None
    further["life"] = further.pop("group_id") or None
    further["peer_lags"] = dict(found.replication_lags)
    further["uptime_s"] = further.pop("uptime_ms") / 1000
    further["not_ready_reason"], further["needs_operator"] = found.not_ready_reason, found.needs_operator
    health = asdict(_group_health(context, found))
    return msgspec.convert({**further, "ready": found.ready, **health}, GroupStatus)
