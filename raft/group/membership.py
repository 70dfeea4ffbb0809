"""Changes the members of a Raft group, one server at a time (chapter 4 of Ongaro's Raft thesis).

Any node accepts a change, and the leader executes it:

    change ──on the leader──> proposed ──committed──> done
       │ ^──────────── retry: leadership was lost, another change is in progress, or there is no leader yet
       └──on a follower──> forwarded to the leader, whose reply is returned

A change describes the desired state, so it is idempotent: it succeeds if the configuration already matches. A
caller that got no reply can simply retry, and a leader that crashes during a change needs no special handling.
"""

import asyncio
from collections.abc import Callable, Mapping

from mufakat_server.common.telemetry.logs import get_logger

from ..config import NodeConfig
from ..core import voter_liveness
from ..core.errors import ConfigurationBusy, ConfigurationRefused, NotLeading
from ..core.membership import changed, with_member_details
from ..core.raft import RaftCore
from ..core.types import NO_NODE, Configuration, Index, NodeId, Role, Term
from ..errors import MembershipRefused, NoLeader, OutcomeUnknown, RaftError
from ..messaging.peer_messages import ADD, BIND, REMOVE, REPLACE, MemberChange, MemberChangeReply, Transport
from ..runtime.condition import Condition
from .leadership import Leadership
from .versions import Versions

#: Time limit for a change, including the leadership transfer if the leader is removed.
CHANGE_SECONDS_MAX = 8.0
#: Time limit for the leadership transfer. If it fails, the leader proposes its own removal.
HANDOVER_SECONDS_MAX = 1.0
#: Polling interval while a change waits to be proposed or committed.
POLL_SECONDS = 0.01

logger = get_logger("raft.membership")


class Membership:
    def __init__(
        self,
        config: NodeConfig,
        core: RaftCore,
        condition: Condition,
        transport: Transport,
        versions: Versions,
        leadership: Leadership,
        now_ms: Callable[[], int],
        wake: Callable[[], None],
    ) -> None:
        self._config = config
        self._core = core
        self._condition = condition
        self._transport = transport
        self._versions = versions
        self._leadership = leadership
        self._now_ms = now_ms
        self._wake = wake
        #: Set by `fail_all`. No change is possible afterwards.
        self._ended: RaftError | None = None
        #: The timeouts of the changes in progress, in order of arrival. The dict is used as an ordered set.
        self._timeouts: dict[asyncio.Timeout, None] = {}

    def fail_all(self, error: RaftError) -> None:
        """Makes all changes in progress fail now, by expiring their timeouts. Called when the node stops running."""
        self._ended = error
        for bound in self._timeouts:
            # Skip a timeout that has already expired, because it cannot be rescheduled.
            if not bound.expired():
                bound.reschedule(self._time())

    async def change(self, change: MemberChange) -> bool:
        """Executes the change through the current leader. Returns False if the configuration already matched.

        Raises:
            MembershipRefused: the change is not possible. The message gives the reason.
            NoLeader: there was no leader, so the change was definitely not made.
            OutcomeUnknown: the change may or may not have been made. A retry is safe.
            RaftError: this node is closed.
        """
        if self._condition.closed is not None:
            raise self._condition.closed
        #: True if an attempt may have made the change. `before` is the value from before the current attempt.
        asked = False
        try:
            async with asyncio.timeout(CHANGE_SECONDS_MAX) as bound:
                self._timeouts[bound] = None
                while True:
                    before, asked = asked, asked or self._core.state.leader != NO_NODE
                    reply = await self._send_to_leader(change)
                    if reply.outcome in ("done", "same"):
                        return reply.outcome == "done" or before
                    if reply.outcome == "refused" and before:
                        raise OutcomeUnknown(f"an earlier attempt may have succeeded; the retry got: {reply.reason}")
                    if reply.outcome == "refused":
                        raise MembershipRefused(reply.reason)
                    asked = before or reply.outcome == "unknown"
                    await asyncio.sleep(5 * POLL_SECONDS)
        except TimeoutError:
            pass
        finally:
            self._timeouts.pop(bound, None)
        if asked:
            raise OutcomeUnknown("no leader confirmed the change of members in time")
        raise self._ended or NoLeader("no leader is known that could change the members")

    async def change_here(
        self, change: MemberChange, give_up: float | None = None, *, group_id: str = "", known: int | None = None
    ) -> MemberChangeReply:
        """Executes the change if this node is the leader.

        Args:
            group_id: a unique id for the group. The change stores it if the group has no id yet.
            known: the highest log format version that the member supports. Given only when the member asks to join.
        """
        give_up = self._time() + CHANGE_SECONDS_MAX if give_up is None else give_up
        asked_ms = self._now_ms()
        handed_over = False
        while self._time() < give_up and self._ended is None:
            core = self._core
            if core.state.role is not Role.LEADER:
                return MemberChangeReply("elsewhere")
            try:
                wanted = configuration_after(core.configuration, change, group_id, self._config.addresses)
                if change.action == BIND:
                    self._versions.check(change.member, known)
                if wanted == core.configuration:
                    # Wait for the commit, because a new leader can still overwrite an uncommitted configuration.
                    committed = await self._committed(core.configurations.latest_index, None, give_up)
                    return MemberChangeReply("same" if committed else "unknown")
                if change.action == ADD:
                    self._versions.check(change.member, known)
                # Check before the leadership transfer, so that a rejected change has no side effects.
                voter_liveness.check_removal(core, wanted, after_ms=asked_ms)
                if change.action in (REMOVE, REPLACE) and change.member == core.id and not handed_over:
                    handed_over = True
                    await self._leadership.hand_over(HANDOVER_SECONDS_MAX)
                    continue
                self._wake()
                index = core.propose_configuration(wanted, core.now_ms)
            except ConfigurationBusy:
                await asyncio.sleep(POLL_SECONDS)
                continue
            except ConfigurationRefused as refusal:
                return MemberChangeReply("refused", str(refusal))
            except NotLeading:
                return MemberChangeReply("elsewhere")
            logger.info(
                "membership change proposed", group=self._config.group, action=change.action, member=change.member
            )
            committed = await self._committed(index, core.state.term, give_up)
            return MemberChangeReply("done" if committed else "unknown")
        return MemberChangeReply("unknown")

    async def _send_to_leader(self, change: MemberChange) -> MemberChangeReply:
        leader = self._core.state.leader
        if leader == self._core.id:
            return await self.change_here(change)
        if leader == NO_NODE:
            return MemberChangeReply("elsewhere")
        try:
            return await self._transport.change_members(leader, change)
        except ConnectionError, TimeoutError:
            return MemberChangeReply("unknown")

    async def _committed(self, index: Index, term: Term | None, give_up: float) -> bool:
        """Waits until `index` is committed. Returns False on timeout or shutdown. If `term` is given, also returns
        False if a new term begins first, or if the committed entry is from another term."""
        core = self._core
        while core.log.commit_index < index:
            if self._time() > give_up or self._ended is not None or (term is not None and core.state.term != term):
                return False
            await asyncio.sleep(POLL_SECONDS)
        return term is None or core.log.term_at(index) in (term, None)

    @staticmethod
    def _time() -> float:
        return asyncio.get_running_loop().time()


def configuration_after(
    current: Configuration, change: MemberChange, group_id: str, addresses: Mapping[NodeId, str]
) -> Configuration:
    """Returns the configuration after the change, or raises ConfigurationRefused if it is not possible. `addresses`
    are the node addresses from the settings."""
    is_member = change.member in current.members
    if change.action == REMOVE:
        is_meant = change.incarnation in ("", current.incarnation_of(change.member))
        return changed(current, remove=change.member) if is_member and is_meant else current
    if change.action == ADD:
        _check_address(current, change, addresses)
        grown = current if is_member else changed(current, add=change.member)
        return with_member_details(grown, change.member, address=change.address)
    if not is_member:
        raise ConfigurationRefused(f"{change.member} is not a member")
    if change.action == REPLACE:
        # This is a single-server change, because the only voter that changes is the removed one.
        renewed = changed(changed(current, remove=change.member), add=change.member)
        return with_member_details(renewed, change.member, address=current.address_of(change.member))
    assert change.action == BIND
    return with_member_details(
        current, change.member, address=change.address, incarnation=change.incarnation, group_id=group_id
    )


def _check_address(current: Configuration, change: MemberChange, addresses: Mapping[NodeId, str]) -> None:
    """Raises ConfigurationRefused if the member is known under another address, or the address is taken."""
    known = {member: current.address_of(member) or addresses.get(member, "") for member in current.members}
    member, address = change.member, change.address
    known_address = known.pop(member, "")
    if known_address == address:
        return
    if known_address:
        # Changing the address here would have no effect: the member would report its own address again, and an
        # address from the settings has priority over the configuration.
        raise ConfigurationRefused(
            f"{member} is already a member at {known_address}, and only its own settings can change its address. If "
            "it has moved, put its new address into MUFAKAT_CLUSTER and restart it; do the same on every node that "
            f"lists the old address. To replace it with another host, remove {member} first "
            f"(`mufakat member remove {member}`), then add it"
        )
    for other, other_address in known.items():
        if other_address == address:
            raise ConfigurationRefused(
                f"the address {address} belongs to {other}, which is already a member. Use another address for "
                f"{member}, or remove {other} first"
            )
