"""Holds what a node knows about its own data directory and about the group that the directory belongs to.

raft/admission/DESIGN.md explains the rules that use this state.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from .types import NO_NODE, Configuration, NodeId, Term

#: The end of a group identity that is stored in the first entry of the group's log.
FOUNDED_SUFFIX = "00000001"
#: The first letter of an identity that a restore has created.
RESTORED_PREFIX = "r"


def is_founded(group_id: str) -> bool:
    """Returns True if the group's first entry holds this identity. Only bound disks count in that group."""
    return group_id[:1] == "g" and group_id.endswith(FOUNDED_SUFFIX)


def is_restored(group_id: str) -> bool:
    return group_id.startswith(RESTORED_PREFIX)


def may_name_one_group(one: str, other: str) -> bool:
    """Returns True if these identities are equal, or if a group of an older release may have got one of them late."""
    if one and other:
        return one == other
    return not is_restored(one or other) and not is_founded(one or other)


def needs_binding(configuration: Configuration, member: NodeId) -> bool:
    """Returns True if `member` gets no entries and counts in no quorum, because its id is bound to no disk yet."""
    is_unbound = not configuration.incarnation_of(member) and member in configuration.members
    return is_unbound and is_founded(configuration.group_id)


@dataclass(slots=True)
class AdmissionState:
    """With the default values, the core runs plain Raft, which assumes that no disk is ever lost."""

    #: The random id of this node's data directory.
    incarnation: str = ""
    #: The group identity, once it is known to be committed. Use `founding.committed_group_id`, which updates it.
    group_id: str = ""
    #: The reason why this disk must join an existing group. Empty once its log contains its admission.
    joining: str = ""
    #: True if the directory's files show that its log has had entries. If that log is empty, the disk has lost them.
    has_had_entries: bool = False
    #: True if a leader has admitted this disk since the node started.
    is_admitted: bool = False
    #: False if this node must not help to elect a node with an empty log, because the group may exist already.
    may_found: bool = True
    #: For the first entry: a source of new identities, and the addresses and disks of the initial members.
    new_group_id: Callable[[], str] | None = None
    addresses: Mapping[NodeId, str] = field(default_factory=dict)
    empty_disks: dict[NodeId, str] = field(default_factory=dict)
    #: The identity that each leader reported while this node had no group.
    leader_group_ids: dict[tuple[NodeId, Term], str] = field(default_factory=dict)
    #: The identity of the last leader that this node followed while it had no group.
    followed_group_id: str = ""
    #: Only for data without an identity: the leader that a known disk of the group follows.
    vouched_leader: NodeId = NO_NODE
    #: Leader: the time at which each member last asked to replace its lost disk.
    returned_ms: dict[NodeId, int] = field(default_factory=dict)

    def owns(self, id: NodeId, configuration: Configuration) -> bool:
        """Returns True if `id`, which is this node's id, refers to this disk in the configuration."""
        if not self.incarnation:
            return True
        if bound := configuration.incarnation_of(id):
            return bound == self.incarnation
        return not self.joining and not is_founded(configuration.group_id)

    # Inputs: creating a group

    def prepare_founding(self, addresses: Mapping[NodeId, str], new_group_id: Callable[[], str]) -> None:
        """Supplies the content of a first entry, and forbids a new group until `allow_founding`."""
        self.may_found, self.addresses, self.new_group_id = False, addresses, new_group_id

    def allow_founding(self, empty_disks: Mapping[NodeId, str]) -> None:
        """Lets this node help to create the group, because enough initial members have replied that they are
        empty."""
        if not self.may_found:
            # A node that has left since its request may return with another disk.
            self.empty_disks = dict(empty_disks)
        self.may_found = True

    def on_empty_peer(self, peer: NodeId, incarnation: str) -> None:
        self.empty_disks[peer] = incarnation

    def on_leader_identity(self, leader: NodeId, term: Term, group_id: str) -> None:
        self.leader_group_ids[leader, term] = group_id

    # Inputs: joining a group

    def must_join(self, reason: str) -> None:
        """Forbids a new group. An earlier reason stays. `RaftCore.group_found` also ends a running election."""
        self.joining, self.may_found = self.joining or reason, False

    def rejoin_as(self, incarnation: str, reason: str) -> None:
        """Makes this disk a new server, which the group must admit again."""
        self.incarnation, self.joining, self.is_admitted = incarnation, reason, False

    def on_admitted(self) -> None:
        """Call this only after `incarnation` and `joining` are durable."""
        self.is_admitted = True

    def on_binding_stored(self) -> None:
        """Records that the entry which binds this disk is committed, and durable in this node's log."""
        self.joining = ""

    def vouch_for(self, leader: NodeId) -> None:
        """Accepts this leader although the data has no identity. `NO_NODE` ends that."""
        self.vouched_leader = leader

    def on_member_returned(self, member: NodeId, now_ms: int) -> None:
        self.returned_ms[member] = now_ms
