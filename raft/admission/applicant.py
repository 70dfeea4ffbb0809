"""The state machine by which a node creates its group, or gets its disk into an existing one.

    empty ───the configured nodes reply `EMPTY`───> founder ──the first entry is committed──> member
      │                                                │                                      │   ^
      └────────evidence of the group──> joining <──────┴─────────────────the reply `REVERTED`─┘   │
                                           └──its log contains the binding of its disk────────────┘

An empty node takes part in Raft once it is a founder, a leader has admitted it, or a peer has invited its disk.

The caller sends `request` to `peers` whenever `must_ask` says so, and passes the replies to `on_replies`. It stores
`incarnation` and `joining` of the `AdmissionState` before it calls `on_admitted`, starts an empty node, or asks
again.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from ..core import founding
from ..core.quorum import quorum_size
from ..core.raft import RaftCore
from ..core.types import NO_NODE, NodeId
from ..readiness import Reason, ReasonCode
from . import reasons, trust
from .messages import ADMITTED, EMPTY, OTHER_CLUSTER, OTHER_GROUP_ID, REFUSED, REVERTED, JoinReply, JoinRequest

#: After this time without a leader, a node asks its peers whether it is still a member.
LEADERLESS_MS_MAX = 2_000

Replies = Mapping[NodeId, JoinReply]

#: The code for the text of a reply, by the reply's verdict.
_CODES: dict[str, ReasonCode] = {REFUSED: "refused", OTHER_GROUP_ID: "other_group", OTHER_CLUSTER: "other_cluster"}


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinSettings:
    #: This node's client address, `host:port`.
    address: str
    #: The addresses of the initial voters of a new group, including this node if it is one of them.
    founders: Mapping[NodeId, str]
    #: Further nodes that may be members. Their data prevents a new group.
    added: Mapping[NodeId, str] = field(default_factory=dict)
    #: The nodes of `added` that are not deployed. They are asked too, but need not reply.
    undeployed: frozenset[NodeId] = frozenset()
    #: If True, this node never creates a new group.
    joins: bool = False
    #: Who must reply `EMPTY` before a new group: `all` nodes, or a `majority` of the founders. With `backup`, only a
    #: restore creates a group.
    bootstrap: str = "all"
    #: If True, a new disk asks the leader to add it. A removed node with its old disk does not.
    joins_itself: bool = False
    #: A file that all nodes share, in which the leader lists the members that have data, or "".
    members_file: str = ""


class Applicant:
    """Makes the decisions of one node about its own membership. The two functions return unique values."""

    def __init__(
        self,
        core: RaftCore,
        settings: JoinSettings,
        *,
        new_group_id: Callable[[], str],
        new_incarnation: Callable[[], str],
    ) -> None:
        self._core = core
        self._settings = settings
        self._new_incarnation = new_incarnation
        #: The reason why this node cannot take part in the group, if there is one.
        self.reason = reasons.reverted("") if core.admission.joining == REVERTED else None
        #: The members that had data according to `members_file`. A new group needs their replies.
        self.recorded: Mapping[NodeId, str] = {}
        #: The leader's id and address, as reported by peers.
        self._hint: tuple[NodeId, str] = (NO_NODE, "")
        self._leader_seen_ms = core.now_ms
        self._commit_index = core.log.commit_index
        core.admission.prepare_founding(settings.founders, new_group_id)

    @property
    def request(self) -> JoinRequest:
        core, admission = self._core, self._core.admission
        is_new = bool(admission.joining) or not founding.has_group(core)
        # A disk that its log binds was added before. If it is no member now, an operator has removed it.
        was_added = admission.is_admitted or (core.id, admission.incarnation) in core.configuration.incarnations
        joins = self._settings.joins_itself and is_new and not was_added
        return JoinRequest(core.id, admission.incarnation, self._settings.address, joins)

    @property
    def peers(self) -> list[tuple[NodeId, str]]:
        """The ids and addresses of all known nodes, and of the last reported leader."""
        core, settings = self._core, self._settings
        possible = {} if founding.has_group(core) else {**self.recorded, **settings.added}
        addresses = {**possible, **dict(core.configuration.addresses), **settings.founders}
        addresses.pop(core.id, None)
        is_hint_new = self._hint[1] and self._hint[1] not in addresses.values()
        return [*addresses.items(), *([self._hint] if is_hint_new else [])]

    @property
    def is_bound(self) -> bool:
        """True if the latest configuration has this node's disk and address."""
        core, configuration = self._core, self._core.configuration
        own = (core.admission.incarnation, self._settings.address)
        return (configuration.incarnation_of(core.id), configuration.address_of(core.id)) == own

    def must_ask(self, now_ms: int) -> bool:
        """Checks the log and the leader. Returns True if a round of join requests is due."""
        core, admission = self._core, self._core.admission
        stored = core.configurations.at(min(core.log.commit_index, core.log.durable_index))
        if stored.incarnation_of(core.id) == admission.incarnation:
            admission.on_binding_stored()
        # A leader sends no entries to a disk that it does not count. Only a join reply tells the reason.
        is_stalled = self._commit_index == core.log.commit_index < core.heard_commit_index
        self._commit_index = core.log.commit_index
        if core.state.leader == NO_NODE:
            is_undecided = not core.log.last_index and not admission.may_found
            return is_undecided or now_ms - self._leader_seen_ms >= LEADERLESS_MS_MAX
        self._leader_seen_ms = now_ms
        if is_stalled or not self.is_bound:
            return True
        self.reason = None
        admission.vouch_for(NO_NODE)
        return False

    def on_replies(self, replies: Replies) -> JoinReply | None:
        """Handles one round. Returns the leader's admission, the term and the vote with which a founder or an
        invited disk starts, or None."""
        core, admission = self._core, self._core.admission
        for id, reply in replies.items():
            self._hint = (reply.leader, reply.address) if reply.address else self._hint
            if reply.leader and (id, reply.incarnation) in core.configuration.incarnations:
                admission.vouch_for(reply.leader)
        if _with(replies, REVERTED):
            # The log is valid, but votes may be forgotten. So the directory keeps its files and becomes a new server.
            admission.rejoin_as(self._new_incarnation(), REVERTED)
            self.reason = reasons.reverted("")
            return None
        if not founding.has_group(core) and any(reply.proves_group for reply in replies.values()):
            core.group_found(EMPTY)
        admitting = max(_with(replies, ADMITTED), key=lambda reply: reply.term, default=None)
        if core.log.last_index:
            self.reason = self._why_rejected(replies)
            return admitting
        if admitting:
            self.reason = None
            return admitting
        self.reason = self._why_no_founder(replies)
        start = JoinReply(EMPTY, max((reply.term for reply in replies.values()), default=0), core.id)
        if self.reason:
            # An invited disk must not create a group either, so `may_found` does not change.
            is_invited = any(reply.invites for reply in replies.values())
            return start if is_invited and not admission.has_had_entries else None
        admission.allow_founding({id: reply.incarnation for id, reply in replies.items() if reply.incarnation})
        self._leader_seen_ms = core.now_ms
        return start

    def _why_no_founder(self, replies: Replies) -> Reason | None:
        """Returns the reason why this empty node must not create the group, or None if it may."""
        settings, id = self._settings, self._core.id
        if refusals := _reasons_in(replies, REFUSED) or _reasons_in(replies, OTHER_CLUSTER):
            return refusals[0]
        if self._core.admission.joining:
            has_leader = any(reply.leader for reply in replies.values())
            return reasons.ADMISSION_PENDING if has_leader else reasons.GROUP_EXISTS
        if silent := sorted(self.recorded.keys() - replies.keys() - {id}):
            return reasons.recorded_members(silent, settings.members_file)
        silent = sorted(settings.founders.keys() - replies.keys() - {id})
        if settings.bootstrap == "backup":
            return reasons.backup_needs(silent) if silent else reasons.WAITS_FOR_BACKUP
        if settings.joins or id not in settings.founders:
            return reasons.NO_LEADER_YET if silent else reasons.JOIN_FORBIDS
        if settings.bootstrap == "all":
            silent = sorted({*silent, *(settings.added.keys() - settings.undeployed - replies.keys() - {id})})
            return reasons.all_needed(silent) if silent else None
        needed, running = quorum_size(len(settings.founders)), len(settings.founders) - len(silent)
        if running < needed:
            return reasons.majority_needed(sorted(settings.founders), needed=needed, running=running)
        return None

    def _why_rejected(self, replies: Replies) -> Reason | None:
        """Returns why the group does not accept this node's data, or None if no reply says that."""
        core = self._core
        found = _reasons_in(replies, REFUSED)
        if core.state.leader == NO_NODE:
            # Report a peer of another group or cluster only while this node has no leader.
            found += _reasons_in(replies, OTHER_GROUP_ID, OTHER_CLUSTER)
            for id, reply in replies.items():
                if reply.leader == id and not trust.reported_group_id(core):
                    is_known = trust.is_known_disk(core, id, reply.incarnation)
                    found = found if is_known else [reasons.unknown_leader(core.id, id)]
        if core.admission.joining == REVERTED:
            return reasons.reverted(found[0].text if found else "")
        is_suspect = (found or core.state.leader in (NO_NODE, core.id)) and not core.admission.joining
        if is_suspect and (wrong_id := reasons.wrong_id(core.configuration, self.request)):
            # The other reasons would advise changing the members, although only a setting is wrong.
            return wrong_id
        return next(iter(found), None if replies else self.reason)


def _reasons_in(replies: Replies, *verdicts: str) -> list[Reason]:
    return [Reason(_CODES[reply.verdict], reply.reason) for reply in _with(replies, *verdicts)]


def _with(replies: Replies, *verdicts: str) -> list[JoinReply]:
    return [reply for reply in replies.values() if reply.verdict in verdicts]
