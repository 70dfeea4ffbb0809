"""The API operation for the status of a job."""

from collections.abc import Iterable
from typing import Annotated, ClassVar, Literal

from msgspec import UNSET, Meta, Raw, Struct
from msgspec.structs import asdict

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.names import Name, check_name
from mufakat_server.raft.payload_refs import PayloadRef
from mufakat_server.services.base.api.access import out_of_bounds
from mufakat_server.services.base.api.answers import NotDone
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import READ, refused
from mufakat_server.services.base.api.operation import Operations, fields, get

from .. import GROUP
from ..local.loading import ENVELOPE_BYTES
from ..local.parts import local_queues
from ..replicated.inspection import jobs
from ..replicated.machine import QueueMachine
from ..replicated.model.messages import Message
from ..replicated.storage.records import RESULT_KEY
from ..replicated.storage.store import QueueStore
from .bodies import MsgId, Wait, message_id_of

#: The errors of a read that can wait.
WAITS = (*READ, "quota")

queue = Operations(GROUP)


class JobQuery(Struct, forbid_unknown_fields=True):
    """Give either `msg_id`, or `queue` and `dedup_id`."""

    ONE_OF: ClassVar = (("msg_id", "dedup_id"),)
    NOT_BOTH: ClassVar = (("msg_id", "queue"),)
    NEEDS: ClassVar = (("dedup_id", "queue"),)

    msg_id: MsgId | None = None
    queue: Annotated[Name | None, Meta(description="the queue to which the job was sent")] = None
    dedup_id: Annotated[Name | None, Meta(description="finds the job while it reserves this id")] = None
    wait: Annotated[Wait, Meta(description="waits for the end of the job")] = 0


class JobStatus(jobs.JobStatus, kw_only=True):
    """`ended` is true in the states `done`, `dead`, `cancelled`, `expired`, `purged` and `skipped`. A dead letter
    is `dead` also in a `dead_letter_queue`, and after an ack there. `failed` is the last failure that had a reason,
    or that made the job a dead letter. `result_missing` says why the result of a `done` job was not stored."""

    ok: bool = True


class NoJob(NotDone, kw_only=True):
    """The job does not exist, or has ended and is not remembered."""

    reason: Literal["not_found"] = "not_found"


@queue.answers("queue.job", get("/queue/job"), names=fields("queue"), refuses=WAITS, example={"msg_id": "17"})
async def job(call: Call[QueueMachine], body: JobQuery) -> JobStatus | NoJob:
    """Show the state, progress and result of a job, or wait for its end.

    A job is remembered after its end only if its send or its queue has a `keep`.
    """
    _check_query(body, call.context.settings.name_bytes_max)
    store = (await call.linearizable()).store
    if body.msg_id is not None:
        message_id = message_id_of(body.msg_id)
    else:
        message_id = jobs.id_named(store, body.queue or "", body.dedup_id or "")

    def has_ended(store: QueueStore) -> bool:
        message = _find(call, store, message_id)
        return message is None or jobs.has_ended(message)

    if body.wait:
        del store
        store = await local_queues(call.context).ends.wait(call, message_id, has_ended, body.wait)
    while not call.try_hold(size := len(jobs.result_of(store, message_id)) + ENVELOPE_BYTES):
        _find(call, store, message_id)
        await call.wait_hold(size)
        store = (await call.linearizable()).store
    if (message := _find(call, store, message_id)) is None:
        return NoJob(detail=_describe_missing(body))
    now_ms, wall_ms = call.node().cluster_time_ms(), call.context.host_state.wall_clock.now_ms()
    status = JobStatus(**asdict(jobs.describe(store, message_id, message, now_ms, wall_ms)))
    if not message.queue.startswith(call.prefixes):
        status.dead_letter_queue = UNSET
    status.result = (await load_results(call, store, [message_id])).get(message_id, UNSET)
    return status


def _check_query(body: JobQuery, name_bytes_max: int) -> None:
    if body.msg_id is None and body.queue is not None and body.dedup_id is not None:
        check_name(body.queue, "queue", name_bytes_max, is_new=False)
        check_name(body.dedup_id, "dedup_id", name_bytes_max, is_new=False)
    elif body.msg_id is None or body.queue is not None or body.dedup_id is not None:
        raise bad_request("Give either the parameter `msg_id`, or both `queue` and `dedup_id`.")


def _find(call: Call[QueueMachine], store: QueueStore, message_id: int) -> Message | None:
    """Raises `ApiError` (403) if the job is in a queue that the client may not use. It may move during a wait."""
    message = jobs.find(store, message_id)
    if message is None or call.token is None or jobs.is_visible(message, call.prefixes):
        return message
    raise out_of_bounds(call.token, f"the message {message_id}")


def _describe_missing(body: JobQuery) -> str:
    advice = "A job is remembered after its end only for the `keep` seconds that its send or its queue gives."
    if body.msg_id is not None:
        return f"The job {body.msg_id} does not exist, or has ended. {advice}"
    return f"No job reserves this `dedup_id`. {advice} Its id stays reserved in that time if `dedup` is `kept`."


async def load_results(call: Call[QueueMachine], store: QueueStore, ids: Iterable[int]) -> dict[int, Raw]:
    """Returns the results of those jobs that have one. Raises `ApiError` (503) if no node can read one."""
    found = {each: result for each in ids if (result := jobs.result_of(store, each))}
    listed = [(RESULT_KEY + each, int(result)) for each, result in found.items() if isinstance(result, PayloadRef)]
    loaded = await local_queues(call.context).loader.load(listed) if listed else {}
    for key, _ in listed:
        if key not in loaded:
            detail = (
                f"The result of the job {key - RESULT_KEY} is damaged on this node, and no other node has supplied "
                "it. Start all nodes and run `mufakat doctor`."
            )
            raise refused("storage_failed", detail, damaged_payload=True)
    return {each: Raw(text if isinstance(text, bytes) else loaded[RESULT_KEY + each]) for each, text in found.items()}
