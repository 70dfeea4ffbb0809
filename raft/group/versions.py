"""Tracks the log version of a group, so that the log never has an entry that some member cannot apply.

The log version is an integer. Each higher version allows more kinds of commands in the log. A group's version is
part of its replicated state and never decreases. New kinds of commands are available only after an entry raises it:

    all members support version 2 ──the leader appends an entry──> pending ──applied──> the group has version 2

Above the floor, the version cannot rise while a member is disconnected or supports only a lower version. Once the
entry for version 2 is appended, a node that supports only version 1 can neither join the group nor become a voter.

An old node must not join while the version rises. So the leader never awaits between a version check and the append
that depends on it. This applies both to raising the version and to adding a node.

The *floor* (`StateMachine.floor`) is the lowest version at which a group serves. A new log begins below it, and
stored data may be below it. The transport refuses every peer that does not support the floor
(`raft.transport.peer_version`). So the raise to the floor need not wait for all members: once a majority of the
voters has reported the floor, the absent members count as supporting it.
"""

from collections.abc import Callable

from ..core.errors import ConfigurationBusy, ConfigurationRefused
from ..core.quorum import quorum_value
from ..core.raft import RaftCore
from ..core.types import Index, NodeId, Role, Term
from ..runtime.applier import Applier
from ..state_machine import FIRST_VERSION, StateMachine


class Versions:
    """Manages the log version for a `RaftNode`."""

    def __init__(
        self,
        core: RaftCore,
        machine: StateMachine,
        applier: Applier,
        wake: Callable[[], None],
        reported: Callable[[NodeId], int | None],
    ) -> None:
        self._core = core
        self._machine = machine
        self._applier = applier
        self._wake = wake
        #: Returns the highest version that a member supports (`Transport.known_by`).
        self.reported = reported
        #: The term and version of this node's last proposal to raise the version.
        self._proposed: tuple[Term, int] = (0, FIRST_VERSION)

    def to_raise(self) -> int | None:
        """Leader only: returns the version to which the group can be raised now, or None."""
        if self._core.state.role is not Role.LEADER:
            return None
        lowest = self._known_to_all()
        try:
            return lowest if lowest > self._needed() else None
        except ConfigurationBusy:
            return None

    def is_about_to_rise(self) -> bool:
        """Returns True if the members' reports to this node permit a version above the current version."""
        return self._known_to_all() > max(self._machine.version, FIRST_VERSION)

    def why_below_floor(self) -> str:
        """Returns the reason why this node does not serve at the current version, or "" if it does."""
        version, floor = self._machine.version, self._machine.floor
        if version >= floor:
            return ""
        return (
            f"the group has log version {version}, and this node serves only from log version {floor}; if this "
            "lasts, start and upgrade all members, so that the leader can raise the version"
        )

    def _known_to_all(self) -> int:
        core, floor = self._core, self._machine.floor
        members, voters = core.configuration.members, core.configuration.voters
        found = {member: self._machine.known if member == core.id else self.reported(member) for member in members}
        reports = {member: version for member, version in found.items() if version is not None}
        assumed = floor if voters and quorum_value(reports, voters) >= floor else FIRST_VERSION
        return min((reports.get(member, assumed) for member in members), default=FIRST_VERSION)

    def raise_to(self, version: int, command: bytes) -> Index:
        """Leader only: appends the entry that raises the version. Call it right after `to_raise`, without an await.

        Raises:
            NotLeading, TransferInProgress, TooMuchUncommitted, FollowerBehind: nothing was appended.
        """
        # Do not use `RaftNode.propose`, which could forward the command to a new leader. That leader may have added
        # members whose versions were not checked here.
        assert version == self.to_raise(), "the version that every member knows now"
        index = self._core.propose([command], self._core.now_ms)
        self._proposed = (self._core.state.term, version)
        self._wake()
        return index

    def check(self, member: NodeId, known: int | None = None) -> None:
        """Leader only: checks that the version of `member` is high enough for the group.

        `known` is the highest version that the member supports, by default the version that it reported. If no
        version is available, the check succeeds.

        Raises:
            ConfigurationRefused: the member's version is too low. The message gives the required version.
            ConfigurationBusy: the required version is not known yet.
        """
        known = self.reported(member) if known is None else known
        needed = self._needed()
        if known is not None and known < needed:
            raise ConfigurationRefused(
                f"the node {member} supports log version {known}, and the group needs log version {needed}: "
                f"upgrade {member}, for example to the release of the other nodes"
            )

    def held_back(self) -> frozenset[NodeId]:
        """Leader only: returns the learners that cannot be promoted, because they lack the required version."""
        core = self._core
        if core.state.role is not Role.LEADER:
            return frozenset()
        learners = core.configuration.learners
        try:
            needed = self._needed()
        except ConfigurationBusy:
            return frozenset(learners)
        return frozenset(each for each in learners if (self.reported(each) or FIRST_VERSION) < needed)

    def _needed(self) -> int:
        """Leader only: returns the version that members must support: the current version, or a pending higher one.
        Raises ConfigurationBusy while entries of earlier terms are unapplied, because they may raise the version."""
        if self._applier.applied_index < self._core.term_start_index:
            raise ConfigurationBusy("the leader has not applied the entries of earlier terms yet; try again")
        term, version = self._proposed
        return max(self._machine.version, version if term == self._core.state.term else FIRST_VERSION)
