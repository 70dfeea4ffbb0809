"""Implements the operations that list and change the members of this node's groups, and move their leadership.

Any node of a group accepts a change, not only the leader. Without `group`, the change is applied to each group of
the receiving node in turn. Changes are idempotent, so a client can retry after a lost response. See
docs/operate/membership.md.
"""

from collections.abc import Callable
from typing import Annotated, ClassVar, Literal

from msgspec import Meta, Struct

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.settings.parsers import join_address, parse_address, parse_node_id
from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.raft.core.types import NO_NODE
from mufakat_server.raft.errors import MembershipRefused, OutcomeUnknown, RaftError, TransferFailed
from mufakat_server.raft.messaging.peer_messages import ADD, REMOVE, REPLACE, MemberChange
from mufakat_server.services.base.api.answers import Answer, NotDone
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import READ, refused, sentence_of
from mufakat_server.services.base.api.operation import Operations, get, post
from mufakat_server.services.base.replicated.replica import Replica

from .groups import GroupName, GroupQuery, OneGroup, requested_groups, single_group

logger = get_logger("services.node.members")
operations = Operations()


class AddMember(Struct, forbid_unknown_fields=True):
    """The server to add. `address` is its client address."""

    id: Annotated[str, Meta(description="the id of the server")]
    address: str
    group: GroupName | None = None


class RemoveMember(Struct, forbid_unknown_fields=True):
    id: Annotated[str, Meta(description="the id of the server")]
    group: GroupName | None = None


class ReplaceMember(Struct, forbid_unknown_fields=True):
    """The member whose disk is lost. It is removed and added again in one change, so it never leaves the group."""

    id: Annotated[str, Meta(description="the id of the server")]
    group: GroupName | None = None


class MembersBody(Struct, forbid_unknown_fields=True):
    """Exactly one of `add`, `remove` and `replace` is required."""

    ONE_OF: ClassVar = (("add", "remove", "replace"),)

    add: Annotated[AddMember | None, Meta(description='`{"id", "address", "group"?}`')] = None
    remove: Annotated[RemoveMember | None, Meta(description='`{"id", "group"?}`')] = None
    replace: Annotated[
        ReplaceMember | None, Meta(description='`{"id", "group"?}`; lets a member return with an empty disk')
    ] = None


class Member(Struct):
    id: str
    #: The client address, if it is known.
    address: str | None
    role: Literal["voter", "learner"]
    #: True if the group has recorded the random id that identifies the member's data directory.
    bound: bool


class GroupMembers(Struct):
    leader: str | None
    members: list[Member]


class Members(Answer, kw_only=True):
    """The `leader` and the members of each group. A member has `id`, `address`, `role` (`voter` or `learner`) and
    `bound` (true if the group has recorded the random id that identifies the member's data directory)."""

    groups: dict[str, GroupMembers]


class MembersChanged(Answer, kw_only=True):
    """`changed` is false if the membership was already as requested. `groups` is the new membership, as in `GET`."""

    changed: bool
    groups: dict[str, GroupMembers]


class NotAMember(NotDone, kw_only=True):
    """The server is not a member of any of the selected groups."""

    reason: Literal["not_a_member"] = "not_a_member"


@operations.answers(
    "admin.members", get("/admin/members"), refuses=("storage_failed",), right="admin", example={"group": "lock"}
)
async def list_members(call: Call, body: GroupQuery) -> Members:
    """List the members of this node's groups.

    The list is this node's local view, which may be out of date if the node lags behind.
    """
    return Members(groups=_all_described(call, requested_groups(call, body.group)))


@operations.answers(
    "admin.change_members",
    post("/admin/members"),
    refuses=(*READ, "membership_refused"),
    right="admin",
    example={"add": {"id": "node4", "address": "10.0.0.4:8000"}},
)
async def change_members(call: Call, body: MembersBody) -> MembersChanged | NotAMember:
    """Add, remove or replace one server."""
    given = [each for each in (body.add, body.remove, body.replace) if each is not None]
    if len(given) != 1:
        raise bad_request("Give exactly one of `add`, `remove` and `replace`.")
    (asked,) = given
    change = _change(asked, call.context.settings.client_ports)
    if change.action == ADD and not call.context.settings.cluster_secret:
        raise refused(
            "membership_refused", "Set MUFAKAT_CLUSTER_SECRET on this node first: nodes authenticate with it."
        )
    groups = requested_groups(call, asked.group)
    changed: dict[str, bool] = {}
    for group in groups:
        try:
            changed[group] = await call.context.admins[group].change_members(change)
        except MembershipRefused as refusal:
            done = [name for name, did_change in changed.items() if did_change]
            raise refused("membership_refused", sentence_of(refusal), group=group, done=done) from refusal
        except RaftError as error:
            if not any(changed.values()):
                raise
            # An earlier group has already changed, so report an unknown outcome, which makes the client retry.
            raise OutcomeUnknown(f"{group}: {error}") from error
    logger.info("members changed", action=change.action, member=change.member, groups=changed)
    if change.action == REMOVE and not any(changed.values()):
        return NotAMember(detail=f"{change.member} is not a member of {', '.join(groups)}.")
    return MembersChanged(changed=any(changed.values()), groups=_all_described(call, groups))


def _change(asked: AddMember | RemoveMember | ReplaceMember, ports: range) -> MemberChange:
    if isinstance(asked, RemoveMember):
        return MemberChange(REMOVE, _checked("remove.id", parse_node_id, asked.id))
    if isinstance(asked, ReplaceMember):
        return MemberChange(REPLACE, _checked("replace.id", parse_node_id, asked.id))
    address = _checked("add.address", parse_address, asked.address)
    if address[1] not in ports:
        raise bad_request(f"`add.address` must have a client port from {ports[0]} to {ports[-1]}.")
    return MemberChange(ADD, _checked("add.id", parse_node_id, asked.id), join_address(*address))


def _checked[Parsed](field: str, parse: Callable[[str], Parsed], text: str) -> Parsed:
    try:
        return parse(text)
    except ValueError as error:
        raise bad_request(f"`{field}`: {error}.") from error


def _all_described(call: Call, groups: tuple[str, ...]) -> dict[str, GroupMembers]:
    return {group: _described(call.context.nodes[group]) for group in groups}


def _described(node: Replica) -> GroupMembers:
    configuration, leader = node.configuration, node.leader
    return GroupMembers(
        leader=leader or None,
        members=[
            Member(
                id=member,
                address=configuration.address_of(member) or None,
                role="voter" if member in configuration.voters else "learner",
                bound=bool(configuration.incarnation_of(member)),
            )
            for member in configuration.members
        ],
    )


class TransferBody(OneGroup):
    to: Annotated[str | None, Meta(description="the id of a voter; default: the most up-to-date follower")] = None


class Transferred(Answer, kw_only=True):
    """`leader` now leads the group in `term`. It equals `previous` if `to` was already the leader."""

    group: str
    previous: str
    leader: str
    term: int


@operations.answers(
    "admin.transfer_leader",
    post("/admin/transfer_leader"),
    refuses=(*READ, "transfer_failed"),
    right="admin",
    example={"group": "lock"},
)
async def transfer_leader(call: Call, body: TransferBody) -> Transferred:
    """Move the leadership of a group to another node.

    Any node of the group accepts the request. Writes wait during the transfer.
    """
    group = single_group(call, body.group)
    to = NO_NODE if body.to is None else _checked("to", parse_node_id, body.to)
    try:
        previous, leader = await call.context.admins[group].move_leadership(to)
    except TransferFailed as error:
        # The message may begin with a node id, which must keep its case.
        raise refused("transfer_failed", f"The transfer failed: {error}.") from error
    except OutcomeUnknown as error:
        raise refused("outcome_unknown", f"{sentence_of(error)} `GET /health` shows the leader.") from error
    return Transferred(group=group, previous=previous, leader=leader, term=call.context.nodes[group].term)
