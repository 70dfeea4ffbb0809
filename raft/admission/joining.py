"""Does the I/O for `raft.admission`: sends and answers join requests, and stores what a node learns from them."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from pathlib import Path
from random import Random

from mufakat_server.common.clock import wall_us
from mufakat_server.common.randomness import SYSTEM_RANDOM
from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.common.timers import aligned

from ..core import founding
from ..core.errors import ConfigurationBusy, ConfigurationRefused
from ..core.types import NO_NODE, HardState, NodeId
from ..messaging.peer_messages import ADD, REMOVE
from ..node.node import RaftNode
from ..state_machine import FIRST_VERSION, VERSION_0
from ..storage import Recovered
from ..storage.files import Files
from ..storage.incarnation import new_incarnation, save_group_id, save_incarnation, save_joining
from ..storage.shared_members import load_members, save_members
from . import answers
from .applicant import Applicant, JoinSettings, Replies
from .group_identity import ANY_GROUP_ID, founded_group_id, given_group_id, is_group_id
from .messages import ADMITTED, REFUSED, JoinReply, JoinRequest

#: Pause between rounds of join requests while this node is empty or its id is not bound yet.
ASK_SECONDS = 0.1
#: Interval at which an admitted node checks that its id is still bound to its directory.
CHECK_SECONDS = 1.0
#: Maximum time that the leader spends on a change of the members before it replies `WAIT`.
BIND_SECONDS_MAX = 0.8

logger = get_logger("raft.admission")

#: Sends a join request to the node with this id and address. Returns None if there is no reply.
Ask = Callable[[NodeId, str, JoinRequest], Awaitable[JoinReply | None]]


def is_empty(recovered: Recovered) -> bool:
    """Returns True if the data directory has no Raft state, so that the node must be admitted first."""
    return recovered.hard_state == HardState() and recovered.snapshot is None and not recovered.entries


async def answer(
    node: RaftNode, request: JoinRequest, group_id: str = ANY_GROUP_ID, *, known: int = FIRST_VERSION, given: str = ""
) -> JoinReply:
    """Returns the reply to a join request.

    Args:
        group_id: the group identity of the requester's data.
        known: the highest log version that the requester supports (`raft.group.versions`).
        given: the identity to assign to the group if it has no identity yet.
    """
    change = answers.decide(node.core, request, group_id, node.config)
    if isinstance(change, JoinReply):
        return change
    try:
        # This also keeps a member with a lost disk whose release is too old to be added again.
        node.versions.check(request.node, known)
    except ConfigurationBusy:
        return answers.wait(node.core)
    except ConfigurationRefused as refusal:
        return JoinReply(REFUSED, reason=str(refusal))
    give_up = asyncio.get_running_loop().time() + BIND_SECONDS_MAX
    changed = await node.membership.change_here(change, give_up, group_id=given, known=known)
    if (change.action, changed.outcome) == (ADD, "refused"):
        return JoinReply(REFUSED, reason=changed.reason)
    if (change.action, changed.outcome) == (REMOVE, "done"):
        logger.warning("replacing a member that has lost its data", group=node.group, member=request.node)
    if changed.outcome not in ("done", "same"):
        return answers.wait(node.core)
    return answers.confirm(node.core, request, node.machine.begins)


class Joining:
    """Runs the `Applicant` of one replica.

    Args:
        directory: the group's data directory.
        ask: sends a join request to another node.
        knows_group_ids: returns True if a peer is connected and its release supports group identities.
        announce: tells the peers a new incarnation of the directory.
        begin_version0: prepares this replica for a log that began with log version 0. May raise OSError.
        wall_us, random: the clock and the random number generator for new ids.
    """

    def __init__(
        self,
        node: RaftNode,
        settings: JoinSettings,
        *,
        directory: Path,
        files: Files,
        ask: Ask,
        knows_group_ids: Callable[[NodeId], bool],
        announce: Callable[[str], None],
        begin_version0: Callable[[], Awaitable[None]],
        wall_us: Callable[[], int] = wall_us,
        random: Random = SYSTEM_RANDOM,
    ) -> None:
        self._node = node
        self._founders = settings.founders
        self._directory, self._files = directory, files
        self._members_file = Path(settings.members_file) if settings.members_file else None
        self._sparse_log = SparseLog(logger)
        self._ask = ask
        self._knows_group_ids = knows_group_ids
        self._announce = announce
        self._begin_version0 = begin_version0
        self._given_group_id = partial(given_group_id, wall_us=wall_us, random=random)
        self._applicant = Applicant(
            node.core,
            settings,
            new_group_id=partial(founded_group_id, wall_us=wall_us, random=random),
            new_incarnation=partial(new_incarnation, random),
        )
        # The values that were last written to the files.
        self._saved_incarnation, self._saved_joining = node.incarnation, node.core.admission.joining
        self._saved_group_id = ""
        self._saved_members: dict[NodeId, str] = {}

    async def run(self) -> None:
        """Runs until the node stops."""
        while True:
            try:
                pause_s = await self._step()
                self._report(self._applicant.reason)
            except OSError as error:
                pause_s = CHECK_SECONDS
                self._report(f"could not save what this node knows about its group: {error}")
            await asyncio.sleep(pause_s)

    async def _step(self) -> float:
        """Sends one round of join requests if it is due. Returns the pause before the next step."""
        node, applicant = self._node, self._applicant
        must_ask = applicant.must_ask(node.now_ms())
        await self._save_admission()
        await self._save_copies()
        given = self._group_id_to_give()
        if not must_ask and not given:
            is_settled = node.core.state.leader != NO_NODE and founding.has_group(node.core)
            return aligned(CHECK_SECONDS) if is_settled else ASK_SECONDS
        if self._members_file is not None and not node.core.log.last_index:
            applicant.recorded = await self._recorded_members(self._members_file)
        start = applicant.on_replies(await self._ask_all(given))
        await self._save_admission()
        if start is not None and not node.core.admission.is_admitted:
            await self._start(start)
        is_waiting = applicant.reason or applicant.is_bound or node.core.state.leader == NO_NODE
        return CHECK_SECONDS if is_waiting and node.core.log.last_index and not node.leads else ASK_SECONDS

    async def _recorded_members(self, path: Path) -> Mapping[NodeId, str]:
        try:
            return await asyncio.to_thread(load_members, path, files=self._files)
        except OSError:
            # The file exists, so some initial member may have data. A leader can still admit this node.
            return self._founders

    async def _start(self, reply: JoinReply) -> None:
        node = self._node
        if reply.begins == VERSION_0 and not founding.has_group(node.core):
            await self._begin_version0()
        if reply.verdict == ADMITTED:
            node.core.admission.on_admitted()
        if not node.admitted:
            unadmitted = "founded a new group" if node.core.admission.may_found else "invited by a member"
            why = "admitted by the leader" if reply.verdict == ADMITTED else unadmitted
            logger.info("joined the group", group=node.group, why=why, term=reply.term)
            node.admit(reply.term, reply.leader)

    async def _ask_all(self, given: str) -> Replies:
        node, request, peers = self._node, self._applicant.request, self._applicant.peers
        if node.leads:
            return {node.id: await answer(node, request, known=node.machine.known, given=given)}
        found = await asyncio.gather(*(self._ask(id, address, request) for id, address in peers))
        return {id: reply for (id, _), reply in zip(peers, found, strict=True) if reply is not None}

    def _group_id_to_give(self) -> str:
        """Leader: returns an identity for a group that an older release created without one, or else ""."""
        node, configuration = self._node, self._node.core.configuration
        others = (member for member in configuration.members if member != node.id)
        if configuration.group_id or not node.leads or not all(map(self._knows_group_ids, others)):
            return ""
        return self._given_group_id()

    async def _save_admission(self) -> None:
        """Makes the decisions about this disk durable. Raises OSError."""
        admission = self._node.core.admission
        if (incarnation := admission.incarnation) != self._saved_incarnation:
            # This comes first, because only the new incarnation stops the disk from counting after a crash.
            self._announce(incarnation)
            await asyncio.to_thread(save_incarnation, self._directory, incarnation, files=self._files)
            self._saved_incarnation = incarnation
        if (joining := admission.joining) != self._saved_joining:
            await asyncio.to_thread(save_joining, self._directory, joining, files=self._files)
            self._saved_joining = joining

    async def _save_copies(self) -> None:
        """Copies the identity and the members from the log to their files. The group works without these copies."""
        node, core = self._node, self._node.core
        try:
            # The file also shows that the log has had entries, so it must not be durable before them.
            if node.group_id != self._saved_group_id and is_group_id(node.group_id) and core.log.durable_index:
                self._saved_group_id = node.group_id
                await asyncio.to_thread(save_group_id, self._directory, node.group_id, files=self._files)
            if self._members_file is None or not node.leads or core.log.commit_index < core.term_start_index:
                self._saved_members = {}
                return
            committed = core.configurations.at(core.log.commit_index)
            members = {id: committed.address_of(id) for id, _ in committed.incarnations}
            if members != self._saved_members:
                await asyncio.to_thread(save_members, self._members_file, members, files=self._files)
                self._saved_members = members
        except OSError as error:
            self._sparse_log.warning("could not save the identity or the members", group=node.group, error=str(error))

    def _report(self, reason: str) -> None:
        if reason and reason != self._node.not_ready_reason:
            logger.warning("cannot join the group", group=self._node.group, reason=reason)
        self._node.not_ready_reason = reason
