"""Checks all payloads of this node's queues, and restores the damaged ones from other nodes (`mufakat repair`).

A check of gigabytes takes longer than a request may. So it runs in the background, and clients poll its progress.
"""

from typing import Annotated, Any, Literal

from msgspec import Meta, Struct

from mufakat_server.common.api_error import bad_request
from mufakat_server.raft.administration import Administration
from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.api.operation import Operations, get, post
from mufakat_server.services.base.node.operator_state import LostMessage, PayloadCheck
from mufakat_server.services.base.replicated.replica import Replica
from mufakat_server.services.queue import GROUP
from mufakat_server.services.queue.replicated.machine import QueueMachine
from mufakat_server.services.queue.replicated.model.messages import DEAD
from mufakat_server.services.queue.replicated.storage.records import RESULT_KEY

#: Maximum number of messages in `lost`. One request can cancel as many.
LOST_SHOWN_MAX = 1_000

operations = Operations()


class CheckQuery(Struct, forbid_unknown_fields=True):
    group: Annotated[Literal["queue"], Meta(description="only this group has payload files")] = "queue"


class LastPayloadCheck(Answer, kw_only=True):
    """`check` is null if this process has begun no check. While it is `running`, `checked_bytes` grows to
    `total_bytes`, and `restored` counts the payloads that were copied from other nodes. Afterwards, `damaged` counts
    the payloads that are still damaged, and `lost` lists up to 1,000 of them that no other node has supplied. The
    members in `unreachable` could not be asked. `problem` says why a check ended early, or is null."""

    node: str
    check: PayloadCheck | None


@operations.answers(
    "admin.check_payloads", post("/admin/check_payloads"), refuses=("not_ready", "storage_failed"), right="admin"
)
async def check_payloads(call: Call, body: CheckQuery) -> LastPayloadCheck:
    """Start to check this node's payload files, and to restore damaged payloads.

    The copies come from the other nodes. If a check is running already, no second one starts.
    """
    context = call.context
    if GROUP not in context.settings.groups:
        raise bad_request(f"This node does not host the group `{GROUP}`, so it has no payload files.")
    if GROUP not in context.nodes and GROUP not in context.damaged:
        raise refused("not_ready", "This node has not started yet; retry shortly.")
    node: Replica[Any] = context.nodes[GROUP]
    last = context.operator.payload_check
    if last is None or not last.running:
        check = context.operator.payload_check = PayloadCheck(running=True)
        context.background.start("check payloads", _run(node, context.admins[GROUP], check))
    return await payload_check(call, body)


@operations.answers("admin.payload_check", get("/admin/payload_check"), right="admin")
async def payload_check(call: Call, body: CheckQuery) -> LastPayloadCheck:
    """Get the progress or the result of this node's last check of its payload files."""
    return LastPayloadCheck(node=call.context.node_id, check=call.context.operator.payload_check)


async def _run(node: Replica[QueueMachine], admin: Administration, check: PayloadCheck) -> None:
    before = node.status().restored_payloads

    def count_restored() -> None:
        # The node also restores payloads by itself, as soon as the check has found them.
        check.restored = node.status().restored_payloads - before

    problem: str | None = "the check was interrupted"
    stop_counting = node.on_pulse(count_restored)
    try:
        async for progress in admin.repair_payloads():
            check.checked_bytes, check.total_bytes = progress
        await _describe_rest(node, admin, check)
        problem = None
    except Exception:
        if node.closed is None:
            raise
        problem = "the node is stopping, or its disk has failed"
    finally:
        stop_counting()
        count_restored()
        check.running, check.problem = False, problem


async def _describe_rest(node: Replica[QueueMachine], admin: Administration, check: PayloadCheck) -> None:
    check.unreachable = sorted({*node.configuration.members} - {node.id, *node.connected_peers()})
    check.damaged = node.status().damaged_payloads
    async for key in admin.lost_payloads(LOST_SHOWN_MAX):
        message = node.machine.inner.store.messages.get(message_id := key % RESULT_KEY)
        queue, is_dead = (None, False) if message is None else (message.queue, message.state == DEAD)
        check.lost.append(LostMessage(str(message_id), queue, is_dead))
