"""Implements `/admin/partition` and `/admin/heal`, which cut this node off from its peers and reconnect it.

Both operations change only this process (`raft.transport.partition`), so they need no leader and no majority.
"""

from typing import Annotated

from msgspec import Meta, Struct

from mufakat_server.common.api_error import bad_request
from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.api.operation import Operations, post
from mufakat_server.services.base.node.context import NodeContext

PARTITION_SECONDS_DEFAULT = 60
PARTITION_SECONDS_MAX = 3_600
#: The delays of two nodes add up, and their sum must stay below the time that a stream waits for a pong.
DELAY_MS_MAX = 2_000

operations = Operations()


class NodeBody(Struct, forbid_unknown_fields=True):
    node: Annotated[
        str | None, Meta(description="if given, any other node rejects the request; use it behind a load balancer")
    ] = None


class PartitionBody(NodeBody):
    seconds: Annotated[
        float, Meta(gt=0, le=PARTITION_SECONDS_MAX, description="the time from this request to the end")
    ] = PARTITION_SECONDS_DEFAULT
    at_next_write: Annotated[
        bool, Meta(description="begin only when this node next sends a write to a peer, so that the write is lost")
    ] = False
    delay_ms: Annotated[
        int, Meta(ge=0, le=DELAY_MS_MAX, description="if above 0, drop nothing, but add this to each round trip")
    ] = 0


class PartitionState(Struct):
    """A requested partition. `active` is false while it waits for the next write, or only delays messages."""

    active: bool
    seconds_left: float
    delay_ms: int


class Partitioned(Answer, kw_only=True):
    """`partition` has `seconds_left`, `delay_ms`, and `active`, which is true while messages are dropped."""

    node: str
    partition: PartitionState


class Healed(Answer, kw_only=True):
    """`healed` is false if this node had no partition."""

    node: str
    healed: bool


@operations.answers("admin.partition", post("/admin/partition"), right="admin", example={"seconds": 30})
async def partition(call: Call, body: PartitionBody) -> Partitioned:
    """Cut this node off from all its peers or delay its messages, while clients still reach it.

    The node drops messages silently. A second request sets a new end and a new delay. The node needs
    `MUFAKAT_ALLOW_PARTITIONS`.
    """
    context = call.context
    _check_node(context, body)
    if not context.settings.allow_partitions:
        raise refused(
            "forbidden",
            f"Partitions are disabled on {context.node_id}. On a test cluster, set MUFAKAT_ALLOW_PARTITIONS=true "
            "and restart the node.",
        )
    if body.delay_ms and body.at_next_write:
        raise bad_request("A delay begins at once. Give either `delay_ms` or `at_next_write`.")
    assert context.host_state.partition is not None, "the client port opens after the start"
    context.host_state.partition.start(body.seconds, at_next_write=body.at_next_write, delay_ms=body.delay_ms)
    state = PartitionState(context.host_state.partition.is_active, body.seconds, body.delay_ms)
    return Partitioned(node=context.node_id, partition=state)


@operations.answers("admin.heal", post("/admin/heal"), right="admin")
async def heal(call: Call, body: NodeBody) -> Healed:
    """End this node's partition or delay."""
    _check_node(call.context, body)
    found = call.context.host_state.partition
    return Healed(node=call.context.node_id, healed=found is not None and found.heal())


def _check_node(context: NodeContext, body: NodeBody) -> None:
    if body.node not in (None, context.node_id):
        raise bad_request(f"This is {context.node_id}. Send the request to the node that `node` names.")


def partition_of(context: NodeContext) -> PartitionState | None:
    found = context.host_state.partition
    if found is None or (seconds_left := found.seconds_left) is None:
        return None
    return PartitionState(found.is_active, round(seconds_left, 1), found.delay_ms)
