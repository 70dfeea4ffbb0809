"""Implements `/admin/transfer_leader`, which moves the leadership of a group without stopping a node."""

from typing import Annotated

from msgspec import Meta

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.settings.parsers import parse_node_id
from mufakat_server.raft.core.types import NO_NODE
from mufakat_server.raft.errors import OutcomeUnknown, TransferFailed
from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import READ, refused, sentence_of
from mufakat_server.services.base.api.operation import Operations, post

from .groups import OneGroup, single_group

operations = Operations()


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
    try:
        to = NO_NODE if body.to is None else parse_node_id(body.to)
    except ValueError as error:
        raise bad_request(f"`to`: {error}.") from error
    node = call.context.nodes[group]
    try:
        previous, leader = await node.move_leadership(to)
    except TransferFailed as error:
        # The message may begin with a node id, which must keep its case.
        raise refused("transfer_failed", f"The transfer failed: {error}.") from error
    except OutcomeUnknown as error:
        raise refused("outcome_unknown", f"{sentence_of(error)} `GET /health` shows the leader.") from error
    return Transferred(group=group, previous=previous, leader=leader, term=node.core.state.term)
