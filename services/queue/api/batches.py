"""API operations for batches. A send with `batch` and `member` adds a member."""

from typing import Annotated, ClassVar, Literal

from msgspec import UNSET, Meta, Raw, Struct, UnsetType
from msgspec.structs import asdict, replace

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.names import Name, NewName, check_name
from mufakat_server.common.yielding import in_slices
from mufakat_server.services.base.api.answers import Answer, NotDone, NotKept, check, error_of
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import READ, WRITE
from mufakat_server.services.base.api.operation import NO_NAMES, Names, Operations, fields, get, post

from .. import GROUP
from ..local.loading import ENVELOPE_BYTES
from ..local.parts import local_queues
from ..local.reporting.jobs import is_deferred
from ..local.sending import check_space, shortage
from ..replica import store_of
from ..replicated.batches.commands import BatchResult, CancelBatch, CloseBatch, Final, OpenBatch
from ..replicated.inspection import batches, jobs
from ..replicated.inspection.batches import BatchSummary
from ..replicated.life_cycle.members import unknown_batch
from ..replicated.machine import QueueMachine
from ..replicated.model.jobs import When
from ..replicated.model.limits import DELIVERY_BYTES_MAX, FINALS_MAX, LIST_MAX
from ..replicated.storage.batches import Batch
from ..replicated.storage.store import QueueStore
from . import bodies
from .jobs import WAITS, load_results
from .operations import ADDS_MEMBERS, bounds_of

queue = Operations(GROUP)

NameOfBatch = Annotated[Name, Meta(description="the name of the batch")]


class FinalItem(Struct, forbid_unknown_fields=True):
    """A message that waits for the end of the batch. Its `ttl` starts then."""

    queue: NewName
    payload: Raw
    when: Annotated[When, Meta(description="the end of the batch at which the message becomes ready")] = "succeeded"
    priority: Annotated[bodies.Priority, Meta(description="0 to 9, higher first")] = 0
    ttl: bodies.Ttl | None = None
    group: bodies.MessageGroup = None
    headers: bodies.Headers = None
    trace_headers: bodies.TraceHeaders = None
    keep: bodies.Keep = None


class OpenBatchBody(Struct, forbid_unknown_fields=True):
    NEEDS: ClassVar = (("added_by", "parent"),)

    name: NameOfBatch
    final: Annotated[list[FinalItem], Meta(max_length=FINALS_MAX, description="up to 16 final messages")] = []
    parent: Annotated[Name | None, Meta(description="make this batch a member of that one")] = None
    added_by: bodies.AddedBy = None


class BatchNameBody(Struct, forbid_unknown_fields=True):
    name: NameOfBatch


class BatchQuery(Struct, forbid_unknown_fields=True):
    name: NameOfBatch
    wait: Annotated[bodies.Wait, Meta(description="waits for the end of the batch")] = 0
    limit: Annotated[int, Meta(ge=0, le=LIST_MAX, description="members per page")] = 100
    after: Annotated[str, Meta(description="`next` of the previous page")] = ""
    only: Annotated[batches.MemberFilter | None, Meta(description="list only these members")] = None


class PendingBatchesQuery(Struct, forbid_unknown_fields=True):
    limit: Annotated[int, Meta(ge=1, le=LIST_MAX)] = 100


class BatchChanged(Answer, kw_only=True):
    """`state` is the state of the batch after the request. It is null if a retry finds the batch forgotten."""

    state: batches.BatchState | None


class BatchOpened(BatchChanged, kw_only=True):
    """`msg_ids` are the ids of the final messages. If `duplicate` is true, the batch existed, and nothing has
    changed."""

    msg_ids: list[str]
    duplicate: bool | UnsetType = UNSET


class BatchStatus(BatchSummary, kw_only=True):
    """`running` means closed, with unfinished members. `ended` is true in the states `succeeded`, `failed` and
    `cancelled`. The members are in the order of their sends. Pass `next` as `after` to get the next page; it is
    null on the last page. With `only`, a page may be empty although more pages follow."""

    ok: bool = True
    final: list[batches.FinalRow]
    members: list[batches.MemberRow]
    next: str | None


class NoBatch(NotDone, kw_only=True):
    """The batch does not exist, or has ended over a day ago."""

    reason: Literal["not_found"] = "not_found"


class PendingBatch(BatchSummary, kw_only=True):
    """`deferred` is true if its first ten unfinished members are all delayed jobs or pending child batches. Such a
    batch is expected to be idle."""

    deferred: bool


class PendingBatches(Answer, kw_only=True):
    """The batch that has been idle longest comes first."""

    batches: list[PendingBatch]


@queue.answers(
    "queue.batch.open",
    post("/queue/batch/open"),
    names=Names(lambda body: (body.name, body.parent, *(each.queue for each in body.final))),
    refuses=ADDS_MEMBERS,
    example={"name": "report-7", "final": [{"queue": "merges", "payload": {"report": 7}}]},
)
async def open_batch(call: Call[QueueMachine], body: OpenBatchBody) -> BatchOpened | NotKept:
    """Create a batch, and store the messages that wait for its end.

    A send with `batch` and `member` adds a member. The batch ends when it is closed and no member is unfinished. If
    the name is in use, nothing changes.
    """
    asked, command = _open_of(body, bounds_of(call))
    queues = {each.queue for each in body.final}
    if shortage(call.context, call.node(), queues) is not None:
        is_new = (await call.linearizable()).store.batches.named(body.name) is None
        if is_new and (error := shortage(call.context, call.node(), queues, "no batch was opened")):
            raise error_of(error)
    result = await call.replicate_at(call.node(), command, asked)
    check_space(call, result)
    changed = _changed(call, body.name, result)
    if isinstance(changed, NotKept):
        return changed
    return BatchOpened(**asdict(changed), msg_ids=result["msg_ids"], duplicate=result.get("duplicate", UNSET))


def _open_of(body: OpenBatchBody, bounds: bodies.Bounds) -> tuple[OpenBatch, OpenBatch]:
    """Returns the command without and with the `trace_headers`. The first identifies the request in a retry."""
    name = check_name(body.name, "name", bounds.name_bytes_max)
    parent = "" if body.parent is None else check_name(body.parent, "parent", bounds.name_bytes_max)
    if body.added_by is not None and not parent:
        raise bad_request("The field `added_by` requires a `parent`.")
    plain, traced = [], []
    for number, item in enumerate(body.final):
        path = f"final[{number}]."
        bodies.check_queue(item.queue, bounds.queues, bounds.name_bytes_max, f"{path}queue")
        final = Final(
            item.queue,
            bodies.plain_payload(item.payload, f"{path}payload", bounds.value_bytes_max),
            item.when,
            item.priority,
            bodies.milliseconds(item.ttl),
            "" if item.group is None else check_name(item.group, f"{path}group", bounds.name_bytes_max),
            bodies.headers_of(item.headers, path),
            bodies.milliseconds(item.keep),
        )
        plain.append(final)
        traced.append(final._replace(headers=bodies.all_headers_of(item)) if item.trace_headers else final)
    asked = OpenBatch(name, tuple(plain), parent, *bodies.delivery_of(body.added_by))
    return asked, replace(asked, finals=tuple(traced))


@queue.answers(
    "queue.batch.close",
    post("/queue/batch/close"),
    names=fields("name"),
    refuses=(*WRITE, "no_such_batch"),
    example={"name": "report-7"},
)
async def close_batch(call: Call[QueueMachine], body: BatchNameBody) -> BatchChanged | NotKept:
    """Let a batch end when its members have ended.

    From now on, only a running member can add members. Closing it again changes nothing.
    """
    return _changed(call, body.name, await call.replicate(CloseBatch(_checked(call, body.name))))


@queue.answers(
    "queue.batch.cancel",
    post("/queue/batch/cancel"),
    names=fields("name"),
    refuses=(*WRITE, "no_such_batch"),
    example={"name": "report-7"},
)
async def cancel_batch(call: Call[QueueMachine], body: BatchNameBody) -> BatchChanged | NotKept:
    """Cancel the members, child batches and final messages of a batch, and refuse new members.

    The state is `cancelling` until the last member has ended. A job in flight ends with its delivery, and a dead
    letter stays. The token needs access to all queues of the batch.
    """
    asked = CancelBatch(_checked(call, body.name))
    result = await call.replicate_at(call.node(), replace(asked, prefixes=tuple(call.prefixes)), asked)
    return _changed(call, body.name, result)


def _checked(call: Call[QueueMachine], name: str) -> str:
    return check_name(name, "name", call.context.settings.name_bytes_max, is_new=False)


def _changed(call: Call[QueueMachine], name: str, result: BatchResult) -> BatchChanged | NotKept:
    check(result)
    if "answer" in result:
        return NotKept(answer=result["answer"], replayed=True)
    table = store_of(call.node()).batches
    batch = table.named(name)
    state = None if batch is None else batches.state_of(table, batch)
    return BatchChanged(state=state, replayed=result.get("replayed", UNSET))


@queue.answers("queue.batch", get("/queue/batch"), names=fields("name"), refuses=WAITS, example={"name": "report-7"})
async def batch(call: Call[QueueMachine], body: BatchQuery) -> BatchStatus | NoBatch:
    """Show the state and counts of a batch and a page of its members, or wait for its end.

    A member has a `result` while it is remembered, which needs a `keep`.
    """
    _checked(call, body.name)
    after = bodies.message_id_of(body.after)
    if body.after and not after:
        raise bad_request("The parameter `after` must be the `next` value of a page.")
    store = (await call.linearizable()).store
    if body.wait and (awaited := store.batches.named(body.name)) is not None:
        batch_id = awaited.id
        del store, awaited

        def has_ended(store: QueueStore) -> bool:
            current = store.batches.get(batch_id)
            return current is None or bool(current.verdict)

        store = await local_queues(call.context).ends.wait(call, -batch_id, has_ended, body.wait)
    while (found := store.batches.named(body.name)) is not None:
        status, size = _page_of(call, store, found, body, after)
        if call.try_hold(size):
            rows = {int(each.msg_id): each for each in status.members if each.queue and each.msg_id}
            for message_id, result in (await load_results(call, store, rows)).items():
                rows[message_id].result = result
            return status
        await call.wait_hold(size)
        store = (await call.linearizable()).store
    return NoBatch(detail=unknown_batch(body.name)["detail"])


def _page_of(
    call: Call[QueueMachine], store: QueueStore, found: Batch, query: BatchQuery, after: int
) -> tuple[BatchStatus, int]:
    """Returns the page without the results, and its size with them. A cursor is the number of members before it."""
    now_ms, start = call.node().cluster_time_ms(), found.final_count + after
    rows: list[batches.MemberRow] = []
    size, end = 0, start + batches.PLACES_SCANNED_MAX if query.limit else len(found.outcomes)
    for place in batches.places(found, query.only, start) if query.limit else ():
        if len(rows) == query.limit or size >= DELIVERY_BYTES_MAX:
            end = place
            break
        rows.append(row := batches.member_at(store, found, place, call.prefixes, now_ms))
        size += ENVELOPE_BYTES + (len(jobs.result_of(store, found.ids[place])) if row.queue else 0)
        size += len(row.failed.reason or "") if row.failed else 0
    status = BatchStatus(
        **asdict(batches.summary_of(store.batches, found, now_ms)),
        final=batches.finals_of(store, found),
        members=rows,
        next=str(end - found.final_count) if end < len(found.outcomes) else None,
    )
    return status, size


@queue.answers("queue.batches", get("/queue/batches"), names=NO_NAMES, refuses=READ, example={"limit": 10})
async def pending_batches(call: Call[QueueMachine], body: PendingBatchesQuery) -> PendingBatches:
    """List the batches that have not ended, or whose redriven final message waits."""
    store = (await call.linearizable()).store
    table, rows = store.batches, list[PendingBatch]()
    async for batch_id in in_slices([*table.pending]):
        if len(rows) == body.limit:
            break
        if batch_id in table.pending and (found := table[batch_id]).name.startswith(call.prefixes):
            summary = batches.summary_of(table, found, call.node().cluster_time_ms())
            rows.append(PendingBatch(**asdict(summary), deferred=is_deferred(store, found)))
    return PendingBatches(batches=rows)
