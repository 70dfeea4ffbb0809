"""Implements the operations through which `mufakat restore` sends a backup to nodes that have no data.

`services.base.node.incoming_restores` describes the steps.
"""

import asyncio
from typing import Annotated

from msgspec import Meta, Struct

from mufakat_server.common.api_error import ApiError, bad_request
from mufakat_server.raft.admission.group_identity import is_group_id, is_restored
from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.api.operation import Operations, post
from mufakat_server.services.base.node.exit_reasons import describe
from mufakat_server.services.base.node.incoming_restores import Incoming, IncomingRestores

from .groups import GroupName, single_group

#: Maximum time that a request waits for the node to prepare a complete backup.
WAIT_SECONDS_MAX = 1.0
#: The part of `body_bytes_max` that is reserved for the other fields of a request with a part.
FIELDS_BYTES = 256

_REFUSES = ("restore_refused", "storage_failed")
_EXAMPLE = {"group": "lock", "life": "r06449c1d2e3f00-9c0d1e77a1b2"}

operations = Operations()


class OfRestore(Struct, forbid_unknown_fields=True):
    group: GroupName
    life: Annotated[str, Meta(description="the new identity of the group")]


class BeginBody(OfRestore):
    size: Annotated[int, Meta(gt=0, description="bytes of the backup")]


class PartBody(OfRestore):
    offset: Annotated[int, Meta(ge=0, description="the position of this part in the backup")]
    base64: Annotated[bytes, Meta(description="the bytes of this part")]


class FinishBody(Struct, forbid_unknown_fields=True):
    restores: Annotated[list[OfRestore], Meta(min_length=1, max_length=3, description="one for each group")]


class UndoBody(OfRestore):
    index: Annotated[int, Meta(ge=0, description="the index at which the restored log starts")]


class Receiving(Answer, kw_only=True):
    """The next part begins at `received`, and has at most `part_bytes_max` bytes. `prepared` is true when the node
    has verified and written the whole backup."""

    received: int
    part_bytes_max: int
    prepared: bool


class Restarting(Answer, kw_only=True):
    """The node restarts."""

    node: str


@operations.answers(
    "admin.begin_restore", post("/admin/restore"), refuses=_REFUSES, right="admin", example={**_EXAMPLE, "size": 4096}
)
async def begin_restore(call: Call, body: BeginBody) -> Receiving:
    """Begin to send a backup to an initial member that has no data.

    This is the first step of `mufakat restore`. Use that command, because each restore needs a new `life`, and all
    initial members must be prepared before one of them finishes.
    """
    if not is_group_id(body.life) or not is_restored(body.life):
        raise bad_request("`life` is not the identity of a restored group. `mufakat restore` creates one.")
    restores = _restores(call, body.group)
    try:
        return await _progress(call, await restores.begin(body.group, body.life, body.size))
    except OSError as error:
        raise _not_stored(error) from error


@operations.answers(
    "admin.restore_part",
    post("/admin/restore/part"),
    refuses=_REFUSES,
    right="admin",
    example={**_EXAMPLE, "offset": 0, "base64": "TVVGQUtCQUs="},
    # The request contains user data, and a large backup has thousands of parts.
    is_audited=False,
)
async def restore_part(call: Call, body: PartBody) -> Receiving:
    """Send the next part of a backup.

    After the last part, send empty parts until `prepared` is true.
    """
    restores = _restores(call, body.group)
    incoming = _incoming(restores, body)
    try:
        await restores.write(incoming, body.offset, body.base64)
    except OSError as error:
        raise _not_stored(error) from error
    return await _progress(call, incoming)


@operations.answers(
    "admin.finish_restore",
    post("/admin/restore/finish"),
    refuses=_REFUSES,
    right="admin",
    example={"restores": [_EXAMPLE]},
)
async def finish_restore(call: Call, body: FinishBody) -> Restarting:
    """Restart this node with the backups that it has prepared."""
    prepared = [_incoming(_restores(call, each.group), each) for each in body.restores]
    for each, incoming in zip(body.restores, prepared, strict=True):
        if not incoming.is_prepared:
            raise refused("restore_refused", f"This node has not prepared the backup of `{each.group}` yet.")
    _of_process(call).finish(prepared)
    return Restarting(node=call.context.node_id)


@operations.answers(
    "admin.undo_restore",
    post("/admin/restore/undo"),
    refuses=_REFUSES,
    right="admin",
    example={**_EXAMPLE, "index": 215_000_000_000_000},
)
async def undo_restore(call: Call, body: UndoBody) -> Restarting:
    """Restart this node without a restored group that has never had a leader.

    `mufakat restore` sends this request if an interruption has left the backup on a minority of the members.
    """
    node = call.context.nodes[single_group(call, body.group)]
    members = node.configuration
    # The first leader appends an entry, and binds the disks to the ids.
    is_unused = node.status().last_index == body.index and not members.incarnations
    if members.group_id != body.life or not is_restored(members.group_id) or not is_unused:
        raise refused("restore_refused", f"This node has other data of `{body.group}` than that restore has written.")
    _of_process(call).undo(body.group, body.life, body.index)
    return Restarting(node=call.context.node_id)


def _restores(call: Call, group: str) -> IncomingRestores:
    """Returns the node's restores. Raises ApiError unless the node can be restored in this group."""
    context = call.context
    if context.nodes[single_group(call, group)].status().admitted:
        raise refused("restore_refused", f"This node has data of `{group}`. A restore never overwrites data.")
    if context.settings.is_added:
        raise refused("restore_refused", "This node is not an initial member. It joins after the restore.")
    return _of_process(call)


def _of_process(call: Call) -> IncomingRestores:
    restores = call.context.operator.restores
    if restores is None:
        raise refused("restore_refused", "Only a node that `mufakat serve` has started can receive a backup.")
    return restores


def _incoming(restores: IncomingRestores, named: OfRestore) -> Incoming:
    found = restores.find(named.group, named.life)
    if found is None:
        raise refused("restore_refused", "This node has restarted, or another restore has begun. Begin again.")
    return found


async def _progress(call: Call, incoming: Incoming) -> Receiving:
    if (preparing := incoming.preparing) is not None:
        await asyncio.wait([preparing], timeout=WAIT_SECONDS_MAX)
        if preparing.cancelled():
            raise refused("restore_refused", "Another restore has begun, or this node is stopping.")
        if preparing.done() and (problem := preparing.result()):
            raise refused("restore_refused", problem)
    part_bytes_max = (call.context.settings.body_bytes_max - FIELDS_BYTES) // 4 * 3
    return Receiving(received=incoming.received, part_bytes_max=part_bytes_max, prepared=incoming.is_prepared)


def _not_stored(error: OSError) -> ApiError:
    return refused("storage_failed", f"The backup cannot be stored: {describe(error)}.")
