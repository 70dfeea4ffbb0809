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

from ..config import NodeConfig
from ..core import founding
from ..core.errors import ConfigurationBusy, ConfigurationRefused
from ..core.raft import RaftCore
from ..core.types import NO_NODE, HardState, NodeId, Role, Term
from ..group.membership import Membership
from ..group.versions import Versions
from ..messaging.peer_messages import ADD, REMOVE
from ..readiness import Reason
from ..runtime.condition import Condition
from ..state_machine import FIRST_VERSION, VERSION_0, StateMachine
from ..storage import Recovered
from ..storage.files import Files
from ..storage.incarnation import new_incarnation, save_group_id, save_incarnation, save_initial_version, save_joining
from ..storage.shared_members import load_members, save_members
from . import answers, reasons
from .applicant import Applicant, JoinSettings, Replies
from .group_identity import ANY_GROUP_ID, founded_group_id, given_group_id, is_group_id
from .messages import ADMITTED, REFUSED, JoinReply, JoinRequest
from .trust import reported_group_id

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


class JoinResponder:
    """Answers the join requests to one replica, and changes the members if a request needs that."""

    def __init__(
        self, config: NodeConfig, core: RaftCore, machine: StateMachine, versions: Versions, membership: Membership
    ) -> None:
        self._config = config
        self._core = core
        self._machine = machine
        self._versions = versions
        self._membership = membership

    async def answer(
        self, request: JoinRequest, group_id: str = ANY_GROUP_ID, *, known: int = FIRST_VERSION, given: str = ""
    ) -> JoinReply:
        """Returns the reply to a join request.

        Args:
            group_id: the group identity of the requester's data.
            known: the highest log version that the requester supports (`raft.group.versions`).
            given: the identity to assign to the group if it has no identity yet.
        """
        if known < self._machine.floor:
            return answers.below_floor(self._core, request, known=known, floor=self._machine.floor)
        change = answers.decide(self._core, request, group_id, self._config)
        if isinstance(change, JoinReply):
            return change
        try:
            # This also keeps a member with a lost disk whose release is too old to be added again.
            self._versions.check(request.node, known)
        except ConfigurationBusy:
            return answers.wait(self._core)
        except ConfigurationRefused as refusal:
            return JoinReply(REFUSED, reason=str(refusal))
        give_up = asyncio.get_running_loop().time() + BIND_SECONDS_MAX
        changed = await self._membership.change_here(change, give_up, group_id=given, known=known)
        if (change.action, changed.outcome) == (ADD, "refused"):
            return JoinReply(REFUSED, reason=changed.reason)
        if (change.action, changed.outcome) == (REMOVE, "done"):
            logger.warning("replacing a member that has lost its data", group=self._config.group, member=request.node)
        if changed.outcome not in ("done", "same"):
            return answers.wait(self._core)
        return answers.confirm(self._core, request, self._machine.begins)


class Joining:
    """Runs the `Applicant` of one replica.

    Args:
        directory: the group's data directory.
        ask: sends a join request to another node.
        is_connected: returns True if a peer has a stream open to this node.
        announce: tells the peers a new incarnation of the directory.
        admit: lets the empty replica take part in Raft, with a term and a vote.
        wall_us, random: the clock and the random number generator for new ids.
    """

    def __init__(
        self,
        settings: JoinSettings,
        *,
        group: str,
        core: RaftCore,
        condition: Condition,
        machine: StateMachine,
        responder: JoinResponder,
        now_ms: Callable[[], int],
        admit: Callable[[Term, NodeId], None],
        directory: Path,
        files: Files,
        ask: Ask,
        is_connected: Callable[[NodeId], bool],
        announce: Callable[[str], None],
        wall_us: Callable[[], int] = wall_us,
        random: Random = SYSTEM_RANDOM,
    ) -> None:
        self._group = group
        self._core = core
        self._condition = condition
        self._machine = machine
        self._responder = responder
        self._now_ms = now_ms
        self._admit = admit
        self._founders = settings.founders
        self._directory, self._files = directory, files
        self._members_file = Path(settings.members_file) if settings.members_file else None
        self._sparse_log = SparseLog(logger)
        self._ask = ask
        self._is_connected = is_connected
        self._announce = announce
        self._given_group_id = partial(given_group_id, wall_us=wall_us, random=random)
        self._applicant = Applicant(
            self._core,
            settings,
            new_group_id=partial(founded_group_id, wall_us=wall_us, random=random),
            new_incarnation=partial(new_incarnation, random),
        )
        # The values that were last written to the files.
        self._saved_incarnation, self._saved_joining = core.admission.incarnation, core.admission.joining
        self._saved_group_id = ""
        self._saved_members: dict[NodeId, str] = {}

    @property
    def _leads(self) -> bool:
        return self._core.state.role is Role.LEADER

    async def run(self) -> None:
        """Runs until the node stops."""
        while True:
            try:
                pause_s = await self._step()
                self._report(self._applicant.reason)
            except OSError as error:
                pause_s = CHECK_SECONDS
                self._report(reasons.unsaved(error))
            await asyncio.sleep(pause_s)

    async def _step(self) -> float:
        """Sends one round of join requests if it is due. Returns the pause before the next step."""
        applicant = self._applicant
        must_ask = applicant.must_ask(self._now_ms())
        await self._save_admission()
        await self._save_copies()
        given = self._group_id_to_give()
        if not must_ask and not given:
            is_settled = self._core.state.leader != NO_NODE and founding.has_group(self._core)
            return aligned(CHECK_SECONDS) if is_settled else ASK_SECONDS
        if self._members_file is not None and not self._core.log.last_index:
            applicant.recorded = await self._recorded_members(self._members_file)
        start = applicant.on_replies(await self._ask_all(given))
        await self._save_admission()
        if start is not None and not self._core.admission.is_admitted:
            await self._start(start)
        is_waiting = applicant.reason or applicant.is_bound or self._core.state.leader == NO_NODE
        return CHECK_SECONDS if is_waiting and self._core.log.last_index and not self._leads else ASK_SECONDS

    async def _recorded_members(self, path: Path) -> Mapping[NodeId, str]:
        try:
            return await asyncio.to_thread(load_members, path, files=self._files)
        except OSError:
            # The file exists, so some initial member may have data. A leader can still admit this node.
            return self._founders

    async def _start(self, reply: JoinReply) -> None:
        if reply.begins == VERSION_0 and not founding.has_group(self._core):
            await asyncio.to_thread(save_initial_version, self._directory, VERSION_0, files=self._files)
            self._machine.begin_version0()
        if reply.verdict == ADMITTED:
            self._core.admission.on_admitted()
        if not self._condition.admitted:
            unadmitted = "founded a new group" if self._core.admission.may_found else "invited by a member"
            why = "admitted by the leader" if reply.verdict == ADMITTED else unadmitted
            logger.info("joined the group", group=self._group, why=why, term=reply.term)
            self._admit(reply.term, reply.leader)

    async def _ask_all(self, given: str) -> Replies:
        request, peers = self._applicant.request, self._applicant.peers
        if self._leads:
            return {self._core.id: await self._responder.answer(request, known=self._machine.known, given=given)}
        found = await asyncio.gather(*(self._ask(id, address, request) for id, address in peers))
        return {id: reply for (id, _), reply in zip(peers, found, strict=True) if reply is not None}

    def _group_id_to_give(self) -> str:
        """Leader: returns an identity for a group that an older release created without one, or else ""."""
        configuration = self._core.configuration
        others = (member for member in configuration.members if member != self._core.id)
        if configuration.group_id or not self._leads or not all(map(self._is_connected, others)):
            return ""
        return self._given_group_id()

    async def _save_admission(self) -> None:
        """Makes the decisions about this disk durable. Raises OSError."""
        admission = self._core.admission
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
        core = self._core
        group_id = reported_group_id(core)
        try:
            # The file also shows that the log has had entries, so it must not be durable before them.
            if group_id != self._saved_group_id and is_group_id(group_id) and core.log.durable_index:
                self._saved_group_id = group_id
                await asyncio.to_thread(save_group_id, self._directory, group_id, files=self._files)
            if self._members_file is None or not self._leads or core.log.commit_index < core.term_start_index:
                self._saved_members = {}
                return
            committed = core.configurations.at(core.log.commit_index)
            members = {id: committed.address_of(id) for id, _ in committed.incarnations}
            if members != self._saved_members:
                await asyncio.to_thread(save_members, self._members_file, members, files=self._files)
                self._saved_members = members
        except OSError as error:
            self._sparse_log.warning(
                "could not save the identity or the members", group=self._group, error=str(error)
            )

    def _report(self, reason: Reason | None) -> None:
        if reason and reason != self._condition.admission_reason:
            logger.warning("cannot join the group", group=self._group, reason=reason.text)
        self._condition.admission_reason = reason
