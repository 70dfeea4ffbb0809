"""Admits a node with an empty data directory to its Raft group, and detects a member whose disk was wiped.

Each data directory has a random id, its *incarnation*. The Raft configuration *binds* each member's node id to one
incarnation, so that a wiped disk is recognized. A node with an empty directory (an *empty* node) polls its peers:

    empty ──all peers that reply are empty, and form a majority with this node──> founder of a new group
      ├──this node is not a member, but may add itself──> learner whose node id is not bound yet
      ├──the leader finds this node's id not bound yet, or bound to this directory──> admitted
      └──not a member, or its id is bound to another directory──> rejected until an operator adds or replaces it

Two settings change these steps. `bootstrap` can require a reply from every initial member before a group is founded,
or forbid the founding. With `replaces_empty`, the leader removes a wiped member itself, as an operator would.

A node with any data participates at once. An empty node may have forgotten votes that it granted and entries that
it acknowledged, so it takes no part in Raft until it is admitted. The leader first commits an entry that binds the
node's id, and only then admits the node. The majority for that entry therefore does not include the empty node.

An admitted node has an empty log until the leader's entries or snapshot arrive. Several such nodes could be a
majority of the initial voters, and elect each other. So a node campaigns with an empty log only if the replies of its
peers have allowed a new group since its start.

The leader also gives the group an identity, called `life` in the code (`raft.group_identity`). It tells unrelated
logs apart, such as those before and after a restore. A node whose data has another identity reports the mismatch.

Safety: a bound node with a wiped disk returns only as a new server, as Raft allows. One case remains: voter X loses
its disk before its id is bound, and returns as an empty node. Let B be the entry that then binds X's id, and T its
term. The empty X does not help to commit B, so a majority without X stores B. X's old disk was lost before B was
created, so the old disk never stored B (*).

- No committed entry is lost. Let E be an entry that X's old disk helped to commit. There are three cases:
  1. E is older than B. Then B's leader had E, so every node that stores B also stores E.
  2. E follows B in term T. Then X's old disk stored B, which contradicts (*).
  3. E has a term after T. Some node S other than X stored both E and B, because their majorities overlap. S did
     not store E first, because it would then have rejected B for its older term. So S stored B first, and E follows
     B in its log. By Log Matching, X's old disk then stored B as well, which contradicts (*).
- No term has two leaders. For that, the old X and the new X would have to vote for different winners of one term.
  Admission lets the new X vote only in terms after T. Suppose that the old X voted for the winner of such a term.
  Majorities overlap, so another node stored B and later voted for that winner. By Raft's election restriction, the
  winner had B when it asked the old X for its vote. That is impossible: B was created after X's old disk was lost.
- A new group is founded only if a majority of the nodes is empty. If these nodes were wiped, the old group has lost
  its quorum. Entries that remain on an unreachable node are then not part of the new group. The mode `all` prevents
  this loss if that node is an initial member.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from random import Random
from types import MappingProxyType
from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

from mufakat_server.common.clock import wall_us
from mufakat_server.common.randomness import SYSTEM_RANDOM
from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.common.timers import aligned

from .core import voter_liveness
from .core.errors import ConfigurationBusy, ConfigurationRefused
from .core.quorum import quorum_size
from .core.raft import RaftCore
from .core.types import NO_NODE, Configuration, HardState, Index, NodeId, Role, Term
from .group_identity import ANY_LIFE, described_life, given_life, is_life, may_be_the_same
from .membership import ADD, BIND, REMOVE
from .peer_messages import MemberChange
from .state_machine import FIRST_VERSION, VERSION_0
from .storage import Recovered

if TYPE_CHECKING:
    from .node import RaftNode

#: Pause between rounds of join requests while this node is empty or its id is not bound yet.
ASK_SECONDS = 0.1
#: Interval at which an admitted node checks that its id is still bound to its directory.
CHECK_SECONDS = 1.0
#: After this time without a leader, a node asks its peers whether it is still a member.
LEADERLESS_SECONDS_MAX = 2.0
#: Maximum time that the leader spends on binding an id before it replies `WAIT`.
BIND_SECONDS_MAX = 0.8

#: Values of `JoinReply.verdict`. `EMPTY`: the peer has no data either. `WAIT`: retry, or ask the leader.
#: `OTHER_LIFE`: the group identities differ.
EMPTY, ADMITTED, REFUSED, WAIT, OTHER_LIFE = "empty", "admitted", "refused", "wait", "other life"
#: Replaces the verdict of any reply from a node of another cluster. Never sent.
OTHER_CLUSTER = "other cluster"
#: Never sent. Replaces an `ADMITTED` or `EMPTY` reply from a release of log version 0. Such a reply does
#: not say by which rules the log's first entries are applied, so the joining node could not apply them.
TOO_OLD = "too old"

logger = get_logger("raft.admission")


class JoinRequest(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Asks whether `node`, with the data directory `incarnation`, may participate in the group."""

    node: NodeId
    incarnation: str
    #: The node's client address, `host:port`.
    address: str
    #: True if the leader should add the node when it is not a member.
    joins: bool = False


class JoinReply(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    verdict: str
    #: The term of the replying node. An admitted node starts in this term, with its vote set to `leader`.
    term: Term = 0
    leader: NodeId = NO_NODE
    #: The leader's address, if the replying node knows it.
    address: str = ""
    reason: str = ""
    #: The leader's commit index. Only nodes of earlier releases read it.
    commit_index: Index = 0
    #: Only in an `ADMITTED` reply: the *log version* at the start of the group's log. A log version defines which
    #: commands exist and how they are applied.
    begins: int = FIRST_VERSION


#: Sends a join request to the node with this id and address. Returns None if there is no reply.
Ask = Callable[[NodeId, str, JoinRequest], Awaitable[JoinReply | None]]


def is_empty(recovered: Recovered) -> bool:
    """Returns True if the data directory has no Raft state, so that the node must be admitted first."""
    return recovered.hard_state == HardState() and recovered.snapshot is None and not recovered.entries


async def answer(
    node: "RaftNode",
    request: JoinRequest,
    life: str = ANY_LIFE,
    *,
    known: int = FIRST_VERSION,
    given: str = "",
) -> JoinReply:
    """Returns the reply to a join request. Only a leader admits a node.

    Args:
        life: the group identity of the requester's data.
        known: the highest log version that the requester supports (`raft.versions`).
        given: the identity to assign to the group if it has no identity yet.
    """
    core = node.core
    if not node.admitted or _knows_no_group(core):
        return JoinReply(EMPTY, core.state.term)
    if not may_be_the_same(node.life, life):
        return JoinReply(OTHER_LIFE, core.state.term, reason=_other_life(node, request, life))
    if core.state.role is not Role.LEADER:
        leader = core.state.leader
        return JoinReply(WAIT, core.state.term, leader, core.configuration.address_of(leader))
    configuration = core.configuration
    is_member = request.node in configuration.members
    if not is_member and not request.joins:
        return JoinReply(REFUSED, reason=_no_member(request))
    bound = configuration.incarnation_of(request.node)
    if bound and bound != request.incarnation:
        return await _replace(node, request, known)
    try:
        node.versions.check(request.node, known)
    except ConfigurationBusy:
        # The leader does not know yet which log version the node must support. `change_here` below checks again.
        pass
    except ConfigurationRefused as refusal:
        return JoinReply(REFUSED, reason=str(refusal))
    give_up = asyncio.get_running_loop().time() + BIND_SECONDS_MAX
    if not is_member:
        change = MemberChange(ADD, request.node, request.address)
        added = await node.membership.change_here(change, give_up, known=known)
        # Reply `WAIT` even after a successful add. The node's next request binds its id.
        return JoinReply(REFUSED if added.outcome == "refused" else WAIT, core.state.term, reason=added.reason)
    change = MemberChange(BIND, request.node, request.address, request.incarnation)
    reply = await node.membership.change_here(change, give_up, life=given, known=known)
    if reply.outcome not in ("done", "same") or core.state.role is not Role.LEADER:
        return JoinReply(WAIT, core.state.term, core.state.leader, reason=reply.reason)
    committed = core.configurations.at(core.log.commit_index)
    if committed.incarnation_of(request.node) != request.incarnation:
        return JoinReply(WAIT, core.state.term, core.state.leader)
    return JoinReply(
        ADMITTED, core.state.term, node.id, commit_index=core.log.commit_index, begins=node.machine.begins
    )


async def _replace(node: "RaftNode", request: JoinRequest, known: int) -> JoinReply:
    """Leader: removes a member that returns with an empty disk, if allowed. Its next request adds it again."""
    core = node.core
    # Only an empty node sets `joins`. At another address, it may be a second node that has the id by mistake.
    is_wiped = request.joins and request.address == core.configuration.address_of(request.node)
    if not node.config.replaces_empty or not is_wiped:
        return JoinReply(REFUSED, reason=_other_disk(request))
    if request.node == node.id or not voter_liveness.is_silent(core, request.node):
        return JoinReply(WAIT, core.state.term, node.id, reason=f"the earlier {request.node} has just replied")
    others = (voter for voter in core.configuration.voters if voter != request.node)
    if absent := [voter for voter in others if not voter_liveness.is_responding(core, voter)]:
        waiting = f"it is replaced automatically when {', '.join(absent)} respond{'s' * (len(absent) == 1)} again"
        return JoinReply(REFUSED, reason=f"{_other_disk(request)}. Otherwise {waiting}")
    try:
        # Keep the member if its release is too old to be added again.
        node.versions.check(request.node, known)
    except ConfigurationBusy:
        return JoinReply(WAIT, core.state.term, node.id)
    except ConfigurationRefused as refusal:
        return JoinReply(REFUSED, reason=str(refusal))
    give_up = asyncio.get_running_loop().time() + BIND_SECONDS_MAX
    # The incarnation stops a delayed attempt from removing the node after it has been added again.
    change = MemberChange(REMOVE, request.node, incarnation=core.configuration.incarnation_of(request.node))
    reply = await node.membership.change_here(change, give_up)
    if reply.outcome == "done":
        logger.warning("replacing a member that has lost its data", group=node.group, member=request.node)
    return JoinReply(WAIT, core.state.term, reason=reply.reason)


def _knows_no_group(core: RaftCore) -> bool:
    """Returns True if the group may not exist yet: this node is a founder, has no entries, and never saw a leader.
    A founder knows the initial voters, whereas a node that has just joined an existing group knows no voters."""
    return core.log.last_index == 0 and not core.state.leader_changes and bool(core.configuration.voters)


def _no_member(request: JoinRequest) -> str:
    return f"not a member of the group; add it with `mufakat member add {request.node} {request.address}`"


def _other_disk(request: JoinRequest) -> str:
    return (
        "its data directory is not the one that is registered in the group; its earlier votes and entries are lost. "
        f"Run `mufakat member remove {request.node}`, then `mufakat member add {request.node} {request.address}` to "
        "add it again as a learner"
    )


def _other_life(node: "RaftNode", request: JoinRequest, life: str) -> str:
    return (
        f"its data has a different group identity ({described_life(life)}) from that of {node.id} "
        f"({described_life(node.life)}), and the two must never mix. To keep the data of {node.id}, stop "
        f"{request.node}, move its folder of the group {node.group} away and restart it. Otherwise move that folder "
        "away on all nodes, and restore the backup on all of them with one identity (`mufakat restore --life`)"
    )


def _wrong_id(configuration: Configuration, request: JoinRequest) -> str:
    """Returns an error text if the node's data directory was written under another node id, or else an empty text."""
    bound = [id for id, incarnation in configuration.incarnations if incarnation == request.incarnation]
    # Restored data is not bound to an id yet.
    owners = bound if configuration.incarnations else configuration.members
    if not owners or request.node in owners:
        return ""
    return f"its data belongs to {' or '.join(owners)}, but this node is {request.node}; correct MUFAKAT_NODE_ID"


def _reasons(replies: Mapping[NodeId, JoinReply], *verdicts: str) -> list[str]:
    return [reply.reason for reply in replies.values() if reply.verdict in verdicts]


class Joining:
    """Gets one replica admitted to its group, and keeps its id bound to its data directory.

    Args:
        founders: the ids and addresses of the initial voters of a new group, including this node if it is a
            founder.
        added: further nodes that may be members. They need not reply, but their data prevents a new group.
        joins: if True, this node never creates a new group, and waits for an existing one.
        bootstrap: `majority` or `all`: the founders that must be empty for a new group. `backup`: a group comes
            only from a restore.
        joins_itself: ask the leader to add this node, without `mufakat member add`.
            This applies only while the disk is empty, so that a removed node cannot return by restarting.
        ask: sends a join request to another node.
        knows_lives: returns True if a peer is connected and its release supports group identities.
        save_life: saves the group identity durably next to the log. Runs in a thread and may raise OSError.
        begin_version0: prepares this replica for a log that began with log version 0. May raise OSError.
        wall_us, random: the clock and the random number generator for a new group identity.
    """

    def __init__(
        self,
        node: "RaftNode",
        *,
        incarnation: str,
        address: str,
        founders: Mapping[NodeId, str],
        joins: bool,
        ask: Ask,
        knows_lives: Callable[[NodeId], bool],
        save_life: Callable[[str], None],
        begin_version0: Callable[[], Awaitable[None]],
        added: Mapping[NodeId, str] = MappingProxyType({}),
        bootstrap: str = "majority",
        joins_itself: bool = False,
        wall_us: Callable[[], int] = wall_us,
        random: Random = SYSTEM_RANDOM,
    ) -> None:
        self._node = node
        self._knows_lives = knows_lives
        self._keep_life = save_life
        self._kept_life = ""
        self._begin_version0 = begin_version0
        self._wall_us = wall_us
        self._random = random
        self._request = JoinRequest(node.id, incarnation, address)
        self._first_request = replace(self._request, joins=joins_itself)
        self._founders = founders
        self._added = added
        node.core.may_found = False
        self._joins = joins or node.id not in founders
        self._bootstrap = bootstrap
        self._ask = ask
        #: The leader's id and address, as reported by peers.
        self._hint: tuple[NodeId, str] = (NO_NODE, "")
        self._leader_seen_s = 0.0

    async def run(self) -> None:
        """Runs until the node stops."""
        self._leader_seen_s = asyncio.get_running_loop().time()
        while not self._node.admitted:
            await self._seek_admission()
        while True:
            await self._save_life()
            await self._keep_bound()

    # Before admission

    async def _seek_admission(self) -> None:
        node = self._node
        replies = await self._ask_all(self._first_request)
        verdicts = {reply.verdict for reply in replies.values()}
        if ADMITTED in verdicts:
            admitting = (reply for reply in replies.values() if reply.verdict == ADMITTED)
            await self._join(max(admitting, key=lambda reply: reply.term))
        elif refusals := _reasons(replies, REFUSED) or _reasons(replies, OTHER_CLUSTER):
            self._set_not_ready(refusals[0])
        elif self._can_found_group(replies):
            term = max((reply.term for reply in replies.values()), default=0)
            node.core.may_found = True
            self._admit(term, node.id, "founded a new group")
        else:
            self._set_not_ready(self._why_waiting(replies))
        if not node.admitted:
            await asyncio.sleep(ASK_SECONDS)

    async def _join(self, reply: JoinReply) -> None:
        if reply.begins == VERSION_0:
            try:
                await self._begin_version0()
            except OSError as error:
                self._set_not_ready(f"could not save the group's initial log version: {error}")
                return
        self._admit(reply.term, reply.leader, "admitted by the leader")

    def _can_found_group(self, replies: Mapping[NodeId, JoinReply]) -> bool:
        """Returns True if every reply is `EMPTY`, and enough founders have replied."""
        if self._joins or self._bootstrap == "backup" or any(reply.verdict != EMPTY for reply in replies.values()):
            return False
        silent_max = 0 if self._bootstrap == "all" else len(self._founders) - quorum_size(len(self._founders))
        return len(self._silent_founders(replies)) <= silent_max

    def _silent_founders(self, replies: Mapping[NodeId, JoinReply]) -> list[NodeId]:
        return sorted(self._founders.keys() - replies.keys() - {self._node.id})

    def _why_waiting(self, replies: Mapping[NodeId, JoinReply]) -> str:
        if any(reply.verdict == TOO_OLD for reply in replies.values()):
            return (
                "this node has no data, and the node that could admit it runs a release that is too old; "
                "upgrade that node to the release of this node"
            )
        silent = self._silent_founders(replies)
        has_data = any(reply.verdict != EMPTY for reply in replies.values())
        if self._bootstrap == "backup" and not has_data:
            if silent:
                return f"this node has no data, and {', '.join(silent)} must reply before it joins or gets a backup"
            return "no initial member has data, and MUFAKAT_BOOTSTRAP=backup waits for `mufakat restore FILE`"
        if self._joins and not has_data and not silent:
            return (
                "no initial member has data, and MUFAKAT_JOIN forbids a new group. To create one, replace that "
                "setting with MUFAKAT_BOOTSTRAP=all on the initial members. Otherwise run `mufakat restore FILE`"
            )
        if self._joins:
            return "this node is waiting to join a group, and no leader has replied yet"
        if has_data:
            return "this node has no data, and the group has no leader that could admit it"
        if self._bootstrap == "all":
            return (
                "this node has no data, and a new group is formed only when all initial members reply that they "
                f"have none (MUFAKAT_BOOTSTRAP=all); no reply from: {', '.join(silent)}"
            )
        needed = quorum_size(len(self._founders))
        return (
            f"a new group is formed when {needed} of {', '.join(sorted(self._founders))} are running; "
            f"running so far: {1 + len(replies)}"
        )

    def _admit(self, term: Term, vote: NodeId, why: str) -> None:
        logger.info("joined the group", group=self._node.group, why=why, term=term)
        self._node.not_ready_reason = ""
        self._node.admit(term, vote)

    # After admission

    async def _keep_bound(self) -> None:
        """Asks the leader to record this node's incarnation and address, unless the configuration has them."""
        node, request, loop = self._node, self._request, asyncio.get_running_loop()
        configuration, leader = node.core.configuration, node.core.state.leader
        now_s = loop.time()
        if leader != NO_NODE:
            self._leader_seen_s = now_s
            is_bound = configuration.incarnation_of(node.id) == request.incarnation
            given = self._life_to_give(configuration) if leader == node.id else ""
            if is_bound and configuration.address_of(node.id) == request.address and not given:
                node.not_ready_reason = ""
                await asyncio.sleep(aligned(CHECK_SECONDS))
                return
            if leader == node.id:
                if wrong_id := _wrong_id(configuration, request):
                    self._set_not_ready(wrong_id)
                await answer(node, request, known=node.machine.known, given=given)
                await asyncio.sleep(ASK_SECONDS)
                return
        elif now_s - self._leader_seen_s < LEADERLESS_SECONDS_MAX:
            await asyncio.sleep(ASK_SECONDS)
            return
        replies = await self._ask_all(self._request)
        if _knows_no_group(node.core) and self._can_found_group(replies):
            # A founder has restarted before it got an entry.
            node.core.may_found = True
        refusals = _reasons(replies, REFUSED)
        if not refusals and node.core.state.leader == NO_NODE:
            # Report a peer with another group identity or cluster id only while this node has no leader.
            refusals = _reasons(replies, OTHER_LIFE, OTHER_CLUSTER)
        if (refusals or node.core.state.leader == NO_NODE) and (wrong_id := _wrong_id(configuration, request)):
            # The other reasons would advise changing the members, although only a setting is wrong.
            refusals = [wrong_id]
        if refusals:
            self._set_not_ready(refusals[0])
        elif replies:
            node.not_ready_reason = ""
        await asyncio.sleep(CHECK_SECONDS if refusals or leader == NO_NODE else ASK_SECONDS)

    def _life_to_give(self, configuration: Configuration) -> str:
        """Returns an identity for the group. Returns "" if it has one, or if a member's release may be too old."""
        others = (member for member in configuration.members if member != self._node.id)
        if configuration.life or not all(map(self._knows_lives, others)):
            return ""
        if is_life(self._node.life):
            return self._node.life
        return given_life(wall_us=self._wall_us, random=self._random)

    async def _save_life(self) -> None:
        """Saves the committed group identity in a file next to the log."""
        life = self._node.life
        if life == self._kept_life or not is_life(life):
            return
        try:
            await asyncio.to_thread(self._keep_life, life)
        except OSError as error:
            # Do not retry. The log also has the identity. The file only makes it known sooner after a restart.
            logger.warning("could not save the group identity", group=self._node.group, error=str(error))
        self._kept_life = life

    # Before and after admission

    async def _ask_all(self, request: JoinRequest) -> dict[NodeId, JoinReply]:
        """Sends the request to all known nodes and to the last reported leader. Returns the replies by node id."""
        node = self._node
        added = {} if node.core.log.last_index else self._added
        addresses = {**added, **dict(node.core.configuration.addresses), **self._founders}
        addresses.pop(node.id, None)
        leader, hint = self._hint
        if hint and hint not in addresses.values():
            addresses[""] = hint
        asked = (self._ask(id or leader, address, request) for id, address in addresses.items())
        found = await asyncio.gather(*asked)
        replies = {id: reply for id, reply in zip(addresses, found, strict=True) if reply is not None}
        for reply in replies.values():
            self._hint = (reply.leader, reply.address) if reply.address else self._hint
        return replies

    def _set_not_ready(self, reason: str) -> None:
        if reason != self._node.not_ready_reason:
            self._node.not_ready_reason = reason
            logger.warning("cannot join the group", group=self._node.group, reason=reason)
