"""Interprets the `/status` of nodes, for the client commands and for the server's launcher."""

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from msgspec import Struct, field, to_builtins
from msgspec.json import Decoder

from .output import NONE, in_bytes, seconds


class GroupReport(Struct, frozen=True):
    """The state of one group, as one node reports it."""

    #: "leader", "follower" or "candidate".
    role: str = field(name="role_name", default="")
    term: int = 0
    #: The leader's id, if the node knows a leader.
    leader: str | None = None
    #: Number of committed entries that the node has not applied yet.
    lag: int = 0
    commit_index: int = 0
    applied_index: int = 0
    last_index: int = 0
    snapshot_index: int = 0
    #: Size of the Raft log on disk.
    log_bytes: int = 0
    #: Number of payloads that the node knows to be damaged or missing on its disk.
    damaged_payloads: int = 0
    ready: bool = False
    #: True if the group does not accept the node until an operator acts.
    needs_operator: bool = False
    voters: tuple[str, ...] = ()
    learners: tuple[str, ...] = ()
    #: The peers to which the node has a connection.
    connected: tuple[str, ...] = ()
    #: The log version selects the rules for applying Raft entries. `version` is the one that the group uses, and
    #: `known` is the highest one that this node supports.
    version: int = 0
    known: int = 0
    #: The group identity, if the node knows it.
    life: str | None = None
    #: Why the node last gave up its leadership over a blocked link. It stays until the process ends.
    step_down_reason: str = ""
    #: Its term at that time, or 0. Use `last_step_down_term`, because a node of 0.5.0 omits this field.
    step_down_term: int = 0

    @property
    def last_step_down_term(self) -> int:
        # Imported late, so that the server's commands start without the library.
        from mufakat._connection.old_sentences import step_down_term

        return self.step_down_term or step_down_term(self.step_down_reason)

    def membership_of(self, node_id: str) -> str:
        return "voter" if node_id in self.voters else "learner" if node_id in self.learners else "none"


class Disk(Struct, frozen=True):
    """The file system of the node's data directory."""

    free_bytes: int
    total_bytes: int
    #: The data stops growing when less than this is free.
    margin_bytes: int = 0


class Memory(Struct, frozen=True):
    """The memory limit of the node's process, and the one that its data limits need."""

    limit_bytes: int
    needed_bytes: int


class PartitionReport(Struct, frozen=True, omit_defaults=True):
    """A partition that an admin has requested."""

    #: True while messages are dropped. False if the partition waits for the next write, or only delays messages.
    active: bool
    seconds_left: float
    delay_ms: int = 0


class SickReport(Struct, frozen=True):
    """A node that is clearly worse than its peers. `problem` is a text such as "node1 is sick: slow network"."""

    cause: str
    problem: str
    evidence: str
    advice: str


class OverloadReport(Struct, frozen=True):
    """The reason why a node pauses often."""

    cause: str
    problem: str
    evidence: str
    advice: str


class Pauses(Struct, frozen=True):
    """The recent pauses of a node's event loop."""

    total_ms: int = 0


class Reason(Struct, frozen=True):
    """Why a node is not ready, or has sent no response. The text may change, so decide only by the code."""

    code: str
    text: str = ""
    #: A number that grows while the node advances in this step, or None if the step is not measured.
    progress: int | None = None


class NodeReport(Struct, frozen=True):
    """The response of `/status`. A node of an earlier release omits the fields that are newer."""

    id: str
    #: The cluster id, if the node has one.
    cluster: str | None = None
    pid: int | None = None
    data_dir: str = ""
    version: str = ""
    authentication: bool | None = None
    disk: Disk | None = None
    memory: Memory | None = None
    #: host:port of the Redis listener, if it is enabled.
    redis: str | None = None
    #: Why the Redis listener is off although it is enabled, with advice.
    redis_problem: str | None = None
    token_file_problem: str | None = None
    #: Seconds until the certificates for "clients" and "peers" or their CAs expire, and the same for the CAs alone.
    certificates: dict[str, float] = {}
    certificate_authorities: dict[str, float] = {}
    #: The cause and the fix for each peer to which the cluster secret, TLS or a release prevents a connection.
    peer_refusals: dict[str, str] = {}
    #: The recent pauses of the event loop, and their cause if the node is overloaded.
    pauses: Pauses = Pauses()
    overload: OverloadReport | None = None
    #: The sick nodes that this node knows, by id. They may include the node itself.
    sick: dict[str, SickReport] = {}
    partition: PartitionReport | None = None
    partitions_allowed: bool = False
    groups: dict[str, GroupReport] = {}
    #: The reasons why the node is not ready, by group. Empty if the node is ready.
    not_ready: dict[str, str] = {}
    #: The same reasons without their texts. Use `reasons`, because a node of 0.5.0 omits this field.
    not_ready_codes: dict[str, Reason] = {}
    #: The groups whose data the node rejects as damaged, each with a description of the damage.
    refused: dict[str, str] = {}
    #: By group: the newer release that its data needs.
    too_new: dict[str, str] = {}
    #: host:port of each member of the node's groups, by id, if the address is known.
    addresses: dict[str, str | None] = field(name="members", default_factory=dict)
    #: The nodes of MUFAKAT_CLUSTER and MUFAKAT_ADDED_NODES, and each group's addresses.
    initial_members: dict[str, str] = {}
    added_nodes: dict[str, str] = {}
    site: dict[str, list[str]] = {}
    #: The groups in which the node has no data.
    empty: tuple[str, ...] = ()

    @property
    def hosted(self) -> frozenset[str]:
        """All groups of the node, also those that have unusable data or have not started yet."""
        return frozenset((*self.groups, *self.not_ready))

    @property
    def reasons(self) -> dict[str, Reason]:
        """The reasons why the node is not ready, by group."""
        found = {}
        for group, text in self.not_ready.items():
            if sent := self.not_ready_codes.get(group):
                code, progress = sent.code, sent.progress
            else:
                from mufakat._connection.old_sentences import not_ready_code

                code, progress = not_ready_code(text, is_too_new=group in self.too_new)
            found[group] = Reason(code, text, progress)
        return found

    def is_ready(self, group: str) -> bool:
        return group in self.groups and group not in self.not_ready

    @property
    def is_slowed(self) -> bool:
        """True if an admin has requested a delay of the node's peer traffic."""
        return bool(self.partition and self.partition.delay_ms)

    @property
    def is_disk_full(self) -> bool:
        return any(reason.code == "disk_full" for reason in self.reasons.values())


#: The report of each node, by id.
Reports = Mapping[str, NodeReport]

# Build the decoder at import, because msgspec crashes if several threads first use a type at the same time.
Decoder(NodeReport)


def latest_reports(reports: Iterable[NodeReport]) -> dict[str, GroupReport]:
    """Returns the most up-to-date report of each group: prefers a leader, then a higher term, then a higher commit
    index. Omits a group if no node knows its members."""
    best: dict[str, GroupReport] = {}
    for report in reports:
        for group, state in report.groups.items():
            if state.voters and (group not in best or _rank(state) > _rank(best[group])):
                best[group] = state
    return best


def _rank(state: GroupReport) -> tuple[bool, int, int]:
    return state.role == "leader", state.term, state.commit_index


def describe_too_old(reports: Mapping[str, NodeReport], node_ids: Collection[str]) -> tuple[str, str] | None:
    """Returns the problem and the advice if some of `node_ids` run a release that is too old for their data."""
    nodes = {id: needed for id, each in reports.items() if id in node_ids and (needed := each.too_new)}
    if not nodes:
        return None
    groups = dict.fromkeys(group for each in nodes.values() for group in each)
    named = ", ".join(f"`{group}`" for group in groups)
    working = {each.version for each in reports.values() if groups.keys() & each.groups and not each.too_new}
    needs = "; ".join(dict.fromkeys(needed for each in nodes.values() for needed in each.values()))
    runs, its, them = ("runs", "its", "the node") if len(nodes) == 1 else ("run", "their", "these nodes")
    others = f" The other nodes run {releases}." if (releases := ", ".join(sorted(working - {""}))) else ""
    return (
        f"{', '.join(nodes)} {runs} a release that is too old for {its} data of {named}.",
        f"The data needs no repair. Install {needs}, then restart {them}.{others}",
    )


def describe_partition(report: NodeReport) -> str:
    """Returns a phrase that follows the node's name, such as "is partitioned ...", or "" without a partition."""
    if report.partition is None:
        return ""
    left = seconds(report.partition.seconds_left)
    if report.partition.active:
        return f"is partitioned from its peers on request, for another {left}"
    if report.is_slowed:
        return f"is slowed by {report.partition.delay_ms} ms on request, for another {left}"
    return f"will be partitioned from its peers on request, if it sends a write within {left}"


def heal_advice(report: NodeReport) -> str:
    return f"`mufakat heal` ends the {'delay' if report.is_slowed else 'partition'}."


def status_cells(membership: str, state: GroupReport | None) -> tuple[object, ...]:
    """Returns the cells of `mufakat status` from ROLE to LOG."""
    if state is None:
        return NONE, membership, NONE, NONE, NONE, NONE
    return state.role, membership, state.term, state.leader or "none", state.lag, in_bytes(state.log_bytes)


def status_of_node(
    node_id: str,
    report: NodeReport | None,
    memberships: Mapping[str, str],
    *,
    address: str | None,
    pid: int | None,
    state: str,
    reasons: Mapping[str, str],
    sick: SickReport | None,
    exit: Mapping[str, Any] | None = None,
) -> dict[str, Any]:
    """Returns one item of `nodes` in `mufakat status --json`. `memberships` has a key for each group of the node.

    `role`, `term` and `leader` refer to the node's first group, and are null if the node does not respond. The
    `status` object has these fields for every group.
    """

    def fields(group: str, *more: str) -> dict[str, Any]:
        found = report.groups.get(group) if report else None
        return {name: getattr(found, name, None) for name in ("role", "term", "leader", *more)}

    return {
        "id": node_id,
        "groups": [*memberships],
        "address": address,
        "pid": pid,
        "state": state,
        **fields(next(iter(memberships), "")),
        "version": report.version if report else None,
        "disk_free_bytes": report.disk.free_bytes if report and report.disk else None,
        "reasons": reasons,
        "exit": exit,
        "partition": to_builtins(report.partition) if report else None,
        "sick": to_builtins(sick),
        "status": {
            group: {"member": membership or None, **fields(group, "lag", "log_bytes", "version", "known")}
            for group, membership in memberships.items()
        },
    }
