"""How a node with an empty data directory comes to take part, and how a group notices a disk that was wiped.

    empty ──everybody that answers is empty too, and with this node a majority──> founder of a new group
      │ ^── asked again, until one of these happens
      ├──the id is no member's, and the node may make itself one──> a learner, whose id is unbound
      ├──the leader finds the id unbound, or bound to this very directory──> takes part
      └──the id is no member's, or bound to another directory──> refused, until an operator removes or adds it

A node takes part once its data directory holds anything: whoever holds nothing may have voted and acknowledged what
it no longer knows. The rule of the file: an empty node's core is fed nothing, and it is admitted by a leader only
when the entry that binds its id is committed by others.

A leader also gives its group a life (`raft.group_identity`) where it has none, and a node that is of another one says so.

Why this is safe: a node that was removed and added again is a new server to Raft. What needs an argument is an empty
node that takes over the id of a voter X that was not bound yet. Let B be the entry that binds it, in term T. X's old
disk was gone before B was made, and nothing from that id counts for B. So a majority without X holds B.

- No committed entry is lost. Take an entry that X helped to commit. Its majority shares a node s other than X with
  B's. If the entry is older than B, B's leader had it, and so has everybody who holds B. If its term is later than T
  and s held it first, s would have refused B. If s held B first, the entry's leader held B, and so did X's old disk:
  impossible.
- No second leader in a term. The new node never votes in a term up to T. Take a candidate for whom X voted in a
  later term. If it won, its voters and B's majority share a node other than X, which held B before it voted. So the
  candidate held B, which did not exist yet: impossible.
- Founders. If a majority is empty, no majority holds a committed entry.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from random import Random
from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

from mufakat_server.common.clock import wall_us
from mufakat_server.common.logs import get_logger
from mufakat_server.common.randomness import SYSTEM_RANDOM
from mufakat_server.raft.core.errors import ConfigurationBusy, ConfigurationRefused
from mufakat_server.raft.core.quorum import quorum_size
from mufakat_server.raft.core.raft import RaftCore
from mufakat_server.raft.core.types import NOBODY, Configuration, HardState, Index, NodeId, Role, Term
from mufakat_server.raft.group_identity import ANY_LIFE, described_life, given_life, is_life, may_be_the_same
from mufakat_server.raft.membership import ADD, BIND
from mufakat_server.raft.peer_messages import MemberChange
from mufakat_server.raft.state_machine import FIRST_VERSION, VERSION_0
from mufakat_server.raft.storage import Recovered

if TYPE_CHECKING:
    from mufakat_server.raft.node import RaftNode

#: Pause between two rounds of questions while this node is empty, and while its id is not bound yet.
ASK_SECONDS = 0.1
#: How often a node that takes part sees after its binding.
CHECK_SECONDS = 1.0
#: Without a leader for so long, a node asks the others whether it is a member still.
LEADERLESS_SECONDS_MAX = 2.0
#: How long a leader may take to bind an id before the asker is told to ask again.
BIND_SECONDS_MAX = 0.8

#: Verdicts: "I am empty, too", "take part", "you may not", "ask again, or ask the leader", "other data than mine".
EMPTY, ADMITTED, REFUSED, WAIT, OTHER_LIFE = "empty", "admitted", "refused", "wait", "other life"
#: What a node that is of another cluster is taken to say, whatever it said.
OTHER_CLUSTER = "other cluster"
#: What a node of `fc3f489` is taken to say where it would admit this one, or begin a group with it: how the log began
#: it cannot tell, and by which rules this node would have to go.
TOO_OLD = "too old"

logger = get_logger("raft.admission")


class JoinRequest(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """`node` with the data directory `incarnation` asks whether it may take part."""

    node: NodeId
    incarnation: str
    #: `host:port` for clients.
    address: str
    #: Whether it shall become a member, where it is none.
    joins: bool = False


class JoinReply(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    verdict: str
    #: The answerer's term. The one who is admitted begins in it, having voted for `leader`.
    term: Term = 0
    leader: NodeId = NOBODY
    #: Where the leader is reached, where the answerer knows.
    address: str = ""
    reason: str = ""
    #: The leader's commit index. Only nodes of earlier releases read it.
    commit_index: Index = 0
    #: Of who admits: the version that the group's log began with (`raft.versions`).
    begins: int = FIRST_VERSION


#: Asks the node with an id at an address; None where no answer came.
Ask = Callable[[NodeId, str, JoinRequest], Awaitable[JoinReply | None]]


def is_empty(recovered: Recovered) -> bool:
    """Whether a data directory holds nothing, so that its node must be admitted before it takes part."""
    return recovered.hard_state == HardState() and recovered.snapshot is None and not recovered.entries


async def answer(
    node: "RaftNode",
    request: JoinRequest,
    life: str = ANY_LIFE,
    *,
    known: int = FIRST_VERSION,
    given: str = "",
) -> JoinReply:
    """What this node says to an asker whose data is of `life`. Only a leader admits.

    Args:
        known: the version of the log that the asker knows (`raft.versions`).
        given: what the group is to have for a life, where it has none.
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
        return JoinReply(REFUSED, reason=_other_disk(request))
    try:
        node.versions.check(request.node, known)
    except ConfigurationBusy:
        # That is known once the change below can be made, which looks again.
        pass
    except ConfigurationRefused as refusal:
        return JoinReply(REFUSED, reason=str(refusal))
    give_up = asyncio.get_running_loop().time() + BIND_SECONDS_MAX
    if not is_member:
        change = MemberChange(ADD, request.node, request.address)
        added = await node.membership.change_here(change, give_up, known=known)
        # It asks again, and is bound then.
        return JoinReply(REFUSED if added.outcome == "refused" else WAIT, core.state.term, reason=added.reason)
    change = MemberChange(BIND, request.node, request.address, request.incarnation)
    reply = await node.membership.change_here(change, give_up, life=given, known=known)
    if reply.outcome not in ("done", "same") or core.state.role is not Role.LEADER:
        return JoinReply(WAIT, core.state.term, core.state.leader, reason=reply.reason)
    committed = core.configurations.at(core.log.commit_index)
    if committed.incarnation_of(request.node) != request.incarnation:
        return JoinReply(WAIT, core.state.term, core.state.leader)
    return JoinReply(
        ADMITTED, core.state.term, node.id, commit_index=core.log.commit_index, begins=node.versions.begins
    )


def _knows_no_group(core: RaftCore) -> bool:
    """Whether this node, which takes part, is a founder whose group may not have begun: it holds no entry, and has
    heard no leader. (Who joins a group knows no members before its first entry.)"""
    return core.log.last_index == 0 and not core.state.leader_changes and bool(core.configuration.voters)


def _no_member(request: JoinRequest) -> str:
    return f"no member of the group; `mufakat member add {request.node} {request.address}` makes it one"


def _other_disk(request: JoinRequest) -> str:
    return (
        "its data directory is not the one that the group knows; what it promised is lost with the one before. "
        f"`mufakat member remove {request.node}`, then `mufakat member add {request.node} {request.address}` "
        "takes it back as a learner"
    )


def _other_life(node: "RaftNode", request: JoinRequest, life: str) -> str:
    return (
        f"its data is of another life of the group ({described_life(life)}) than that of {node.id} "
        f"({described_life(node.life)}), and the two must never mix. If the group shall go on as it is on {node.id}, "
        f"stop {request.node}, move its folder of the group {node.group} away and start it again: the group takes it "
        "in. If not, do so on all nodes and restore the backup on all of them, as one life (`mufakat restore --life`)"
    )


def _reasons(replies: Mapping[NodeId, JoinReply], *verdicts: str) -> list[str]:
    return [reply.reason for reply in replies.values() if reply.verdict in verdicts]


class Joining:
    """Sees to it that one replica takes part when it may, and that the group knows its data directory.

    Args:
        founders: id to address of the nodes that a new group begins with, this one included where it is one.
        joins: this node is to be added to a group that there is: it never founds one.
        joins_itself: while its disk is empty, the leader makes it a member where it is none. Never later: who was
            removed must not come back by a restart.
        ask: how another node is asked.
        knows_lives: whether a peer runs now, in a version that knows what a group's life is.
        keep_life: notes the life beside the log, durably; raises OSError. Called in a thread.
        begin_version0: prepares this empty replica for a log that began with version 0; raises OSError.
        wall_us, random: what the life is made of that this node gives its group.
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
        joins_itself: bool = False,
        knows_lives: Callable[[NodeId], bool] = lambda peer: True,
        keep_life: Callable[[str], None] = lambda life: None,
        begin_version0: Callable[[], Awaitable[None]] | None = None,
        wall_us: Callable[[], int] = wall_us,
        random: Random = SYSTEM_RANDOM,
    ) -> None:
        self._node = node
        self._knows_lives = knows_lives
        self._keep_life = keep_life
        self._kept_life = ""
        self._begin_version0 = begin_version0
        self._wall_us = wall_us
        self._random = random
        self._request = JoinRequest(node.id, incarnation, address)
        self._first_request = replace(self._request, joins=joins_itself)
        self._founders = founders
        self._may_found = not joins and node.id in founders
        self._ask = ask
        #: The leader and where it is, as others told.
        self._hint: tuple[NodeId, str] = (NOBODY, "")
        self._leader_seen_s = 0.0

    async def run(self) -> None:
        """Runs as long as the node does."""
        self._leader_seen_s = asyncio.get_running_loop().time()
        while not self._node.admitted:
            await self._seek()
        while True:
            await self._note_life()
            await self._keep_bound()

    # Empty

    async def _seek(self) -> None:
        node = self._node
        replies = await self._ask_all(self._first_request)
        verdicts = {reply.verdict for reply in replies.values()}
        if ADMITTED in verdicts:
            admitting = (reply for reply in replies.values() if reply.verdict == ADMITTED)
            await self._join(max(admitting, key=lambda reply: reply.term))
        elif refusals := _reasons(replies, REFUSED) or _reasons(replies, OTHER_CLUSTER):
            self._hinder(refusals[0])
        elif self._founds(replies):
            term = max((reply.term for reply in replies.values()), default=0)
            self._admit(term, node.id, "a new group begins")
        else:
            self._hinder(self._why_waiting(replies))
        if not node.admitted:
            await asyncio.sleep(ASK_SECONDS)

    async def _join(self, reply: JoinReply) -> None:
        if reply.begins == VERSION_0:
            assert self._begin_version0 is not None, "only a service's log can have begun with it"
            try:
                await self._begin_version0()
            except OSError as error:
                self._hinder(f"the disk does not take in how the group's log began: {error}")
                return
        self._admit(reply.term, reply.leader, "the leader took this node in")

    def _founds(self, replies: Mapping[NodeId, JoinReply]) -> bool:
        """Whether a majority of the first voters is as empty as this one, and nobody answers who is not."""
        if not self._may_found or any(reply.verdict != EMPTY for reply in replies.values()):
            return False
        empty = 1 + sum(1 for founder in self._founders if founder != self._node.id and founder in replies)
        return empty >= quorum_size(len(self._founders))

    def _why_waiting(self, replies: Mapping[NodeId, JoinReply]) -> str:
        if any(reply.verdict == TOO_OLD for reply in replies.values()):
            return (
                "this node has no data, and the node that could take it in runs a release that is too old for that; "
                "start that one with the release of this node"
            )
        if not self._may_found:
            return "this node is to join a group, and no leader of it has answered yet"
        if any(reply.verdict != EMPTY for reply in replies.values()):
            return "this node has no data, and the group has no leader that could take it in"
        needed = quorum_size(len(self._founders))
        return (
            f"a new group begins once {needed} of {', '.join(sorted(self._founders))} run; "
            f"{1 + len(replies)} do so far"
        )

    def _admit(self, term: Term, vote: NodeId, why: str) -> None:
        logger.info("takes part", group=self._node.group, why=why, term=term)
        self._node.hindrance = ""
        self._node.admit(term, vote)

    # Taking part

    async def _keep_bound(self) -> None:
        """See that the configuration names this node's directory and address; ask for it where it does not."""
        node, request, loop = self._node, self._request, asyncio.get_running_loop()
        configuration, leader = node.core.configuration, node.core.state.leader
        now_s = loop.time()
        if leader != NOBODY:
            self._leader_seen_s = now_s
            is_bound = configuration.incarnation_of(node.id) == request.incarnation
            given = self._life_to_give(configuration) if leader == node.id else ""
            if is_bound and configuration.address_of(node.id) == request.address and not given:
                node.hindrance = ""
                await asyncio.sleep(CHECK_SECONDS)
                return
            if leader == node.id:
                await answer(node, request, known=node.versions.known, given=given)
                await asyncio.sleep(ASK_SECONDS)
                return
        elif now_s - self._leader_seen_s < LEADERLESS_SECONDS_MAX:
            await asyncio.sleep(ASK_SECONDS)
            return
        replies = await self._ask_all(self._request)
        refusals = _reasons(replies, REFUSED)
        if not refusals and node.core.state.leader == NOBODY:
            # Who has a leader need not care who else is about.
            refusals = _reasons(replies, OTHER_LIFE, OTHER_CLUSTER)
        if refusals:
            self._hinder(refusals[0])
        elif replies:
            node.hindrance = ""
        await asyncio.sleep(CHECK_SECONDS if refusals or leader == NOBODY else ASK_SECONDS)

    def _life_to_give(self, configuration: Configuration) -> str:
        """What this leader is to give its group for a life; empty where it has one, or a member could not read it."""
        others = (member for member in configuration.members if member != self._node.id)
        if configuration.life or not all(map(self._knows_lives, others)):
            return ""
        if is_life(self._node.life):
            return self._node.life
        return given_life(wall_us=self._wall_us, random=self._random)

    async def _note_life(self) -> None:
        """Have the life that is committed stand beside the log."""
        life = self._node.life
        if life == self._kept_life or not is_life(life):
            return
        try:
            await asyncio.to_thread(self._keep_life, life)
        except OSError as error:
            # The log has it; without the file, a restart begins without knowing it.
            logger.warning("the group's life was not noted", group=self._node.group, error=str(error))
        self._kept_life = life

    # Both

    async def _ask_all(self, request: JoinRequest) -> dict[NodeId, JoinReply]:
        """Everybody's answer, by id; where several told of a leader elsewhere, its answer too."""
        node = self._node
        addresses = {**dict(node.core.configuration.addresses), **self._founders}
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

    def _hinder(self, reason: str) -> None:
        if reason != self._node.hindrance:
            self._node.hindrance = reason
            logger.warning("takes no part", group=self._node.group, reason=reason)
