"""Everything that can be asked of the locks, in the order of the docs.

The rule: an operation says one command or asks one question, and words the answer. Cluster times of the machine's
answers become seconds from now here and nowhere else.
"""

from typing import Any

import msgspec
from msgspec.structs import replace

from mufakat_server.common.logs import get_logger
from mufakat_server.raft.node import RaftNode
from mufakat_server.raft.state_machine import VERSION_0
from mufakat_server.services.api.answers import NotKept, check, to_answer
from mufakat_server.services.api.call import Call
from mufakat_server.services.api.errors import LATER, READ, WRITE
from mufakat_server.services.api.operation import Operations, get, post
from mufakat_server.services.lock import GROUP, bodies, listing
from mufakat_server.services.lock.answers import (
    ForceReleased,
    Free,
    Granted,
    GrantedAll,
    Graph,
    Listed,
    NoneGranted,
    NotGranted,
    NotHeld,
    NotValid,
    Released,
    Status,
    Valid,
    in_seconds,
)
from mufakat_server.services.lock.local.deadlocks import Deadlocks
from mufakat_server.services.lock.local.waiting import LockWaits
from mufakat_server.services.lock.replicated.commands import Acquire, Release, Renew
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.replicated.machine import machine_of

_LIMIT_DETAILS = {
    "holds_max": "No more locks can be held at one time; release some first.",
    "holders_per_key_max": "This lock has as many shared holders as it may have; wait until one releases it.",
    "waiters_per_key_max": "The line for this lock is full; try again later.",
    "waiters_max": "The lines of all locks together are full; try again later.",
    "listeners_max": "This owner waits for this lock in as many requests as it may; wait until one is answered.",
    "wait_graph_max": "Too many owners wait for each other to see whether this one may wait, too; try again later.",
    "bytes_max": "Locks and lines together take as many bytes as they may; release some locks first.",
    "period_bytes_max": "No more locks can be taken with a `period`: too many names are remembered; use fewer.",
}

_EXAMPLE = {"key": "A", "client_id": "client1"}

logger = get_logger("services.lock")
lock = Operations(GROUP)


def attach(context: NodeContext, node: RaftNode) -> None:
    """Let the metrics of `context` read the locks that `node` replicates, at each scrape, and its clients wait there."""
    waits = context.parts[LockWaits] = LockWaits(node, context.waiter_prefix, context.background)
    context.parts[Deadlocks] = Deadlocks(node)
    node.count_waiting = lambda: waits.waiting
    context.metrics.mufakat_withdrawals_waiting.watch(lambda: [((GROUP,), waits.withdrawing)])
    context.metrics.locks_held.watch(lambda: [((), waits.machine.statistics().locks_held)])
    context.metrics.lock_waiters.watch(lambda: [((), waits.machine.statistics().waiters)])

    def standing(seconds: float) -> tuple[int, int]:
        found = waits.machine.statistics()
        return found.locks_held, found.waiters

    context.history.watch(("lock.held", "lock.waiting"), standing)


# Commands


@lock.answers(
    "lock.acquire",
    post("/lock/acquire", elsewhere=("/lock/lock",)),
    refuses=(*WRITE, *LATER, "deadlock"),
    example=_EXAMPLE | {"wait": 5},
)
async def acquire(call: Call, body: bodies.AcquireBody) -> Granted | NotGranted | NotKept:
    """Take a lock, or wait for it, first come, first served."""
    context = call.context
    command = bodies.acquire_of(body, context)
    if command.wait_ms:
        result = await context.parts[LockWaits].acquire(call, command)
    else:
        result = await call.replicate(command)
    if result["ok"]:
        context.metrics.served.locks_acquired += 1
    else:
        result = _failed(context, result)
    return to_answer(in_seconds(result, _now_ms(call)), Granted, NotGranted)


@lock.answers(
    "lock.acquire_many",
    post("/lock/acquire_many"),
    refuses=(*WRITE, *LATER, "deadlock"),
    example={"locks": [{"key": "A"}, {"key": "B"}], "client_id": "client1", "wait": 5},
)
async def acquire_many(call: Call, body: bodies.AcquireManyBody) -> GrantedAll | NoneGranted | NotKept:
    """Take several locks in one moment, or none."""
    context = call.context
    command = bodies.acquire_many_of(body, context)
    if command.wait_ms:
        result = await context.parts[LockWaits].acquire(call, command)
    else:
        result = await call.replicate(command)
    if result["ok"]:
        context.metrics.served.locks_acquired += len(body.locks)
    else:
        result = _failed(context, result)
    if isinstance(command, Acquire):
        check(result)
        result = {"key": command.key, "locks": [{"key": command.key, **result}], **result}
    return to_answer(in_seconds(result, _now_ms(call)), GrantedAll, NoneGranted)


def _failed(context: NodeContext, result: dict[str, Any]) -> dict[str, Any]:
    """Count that locks were not granted, and say what to do about it."""
    context.metrics.served.locks_failed += 1
    if result["reason"] == "deadlock":
        context.metrics.lock_deadlocks_total.add()
    return {**result, "detail": _LIMIT_DETAILS[result["limit"]]} if "limit" in result else result


@lock.answers(
    "lock.release",
    post("/lock/release", elsewhere=("/lock/unlock",)),
    refuses=(*WRITE, *LATER),
    example=_EXAMPLE,
)
async def release(call: Call, body: bodies.ReleaseBody) -> Released | NotHeld | NotKept:
    """Give a lock back."""
    key, owner = bodies.key_of(body, call.context), bodies.owner_of(body, call.context)
    result = await _of_hold(call, Release(key, owner, body.token, body.done))
    if result["ok"]:
        call.context.metrics.served.locks_released += 1
    return to_answer(result, Released, NotHeld)


@lock.answers("lock.renew", post("/lock/renew"), refuses=WRITE, example=_EXAMPLE | {"ttl": 30})
async def renew(call: Call, body: bodies.RenewBody) -> Granted | NotHeld | NotKept:
    """Let a hold end `ttl` seconds from now."""
    key, owner = bodies.key_of(body, call.context), bodies.owner_of(body, call.context)
    result = await _of_hold(call, Renew(key, owner, bodies.milliseconds(body.ttl), body.token))
    return to_answer(in_seconds(result, _now_ms(call)), Granted, NotHeld)


async def _of_hold(call: Call, command: Release | Renew) -> dict[str, Any]:
    """What became of a hold. `fc3f489` knows no tokens, so a log of version 0 takes none: this node looks whether it
    fits, and only the same owner could take another hold of that lock in between."""
    node = call.node()
    machine = machine_of(node)
    if command.token is None or machine.version > VERSION_0:
        return await call.replicate(command)
    await node.read_index()
    inner: Any = machine.inner
    fits = inner.validate(command.key, command.token).get("owner") == command.owner
    if fits or call.idempotency_key in machine.idempotency:
        return await call.replicate_at(node, replace(command, token=None), command)
    return {"ok": False, "reason": "not_held"}


@lock.answers("lock.force_release", post("/lock/force_release"), refuses=WRITE, right="admin", example={"key": "A"})
async def force_release(call: Call, body: bodies.ForceReleaseBody) -> ForceReleased | Free | NotKept:
    """Take a lock from whoever holds it.

    Who asked is put on record.
    """
    command = bodies.force_release_of(body, call.context)
    result = await call.replicate(command)
    logger.warning(
        "forced release",
        key=command.key,
        owner=command.owner,
        asked_from=call.asked_from,
        released=[held["owner"] for held in result.get("released", [])],
        released_count=result.get("released_count", 0),
    )
    call.context.metrics.served.locks_released += result.get("released_count", 0)
    return to_answer(in_seconds(result, _now_ms(call)), ForceReleased, Free)


# Questions


@lock.answers(
    "lock.validate",
    post("/lock/validate"),
    refuses=(*READ, "fenced"),
    right="reader",
    example={"key": "A", "token": 7},
)
async def validate(call: Call, body: bodies.ValidateBody) -> Valid | NotValid:
    """Find out whether a token still stands."""
    key = bodies.key_of(body, call.context)
    machine = await call.linearizable()
    result: dict[str, Any] = machine.validate(key, body.token)
    answer = to_answer(in_seconds(result, _now_ms(call)), Valid, NotValid)
    assert not isinstance(answer, NotKept), "a question is under no key"
    return answer


@lock.answers("lock.status", get("/lock/status"), refuses=READ, example={"key": "A"})
async def status(call: Call, body: bodies.LockBody) -> Status:
    """Show who holds a lock and who waits for it."""
    key = bodies.key_of(body, call.context)
    machine = await call.linearizable()
    return msgspec.convert(in_seconds(machine.status(key), _now_ms(call)), Status)


@lock.answers("lock.list", get("/lock/list"), refuses=READ, example={"prefix": "job:"})
async def list_locks(call: Call, body: bodies.ListQuery) -> Listed:
    """List the locks that are held, or first those with the longest lines.

    A page may have fewer rows than `limit`, or none, although more follow: a key whose lock has ended is left out,
    and a search looks at 100,000 keys at most.
    """
    return await listing.page_of(call, body)


@lock.answers("lock.graph", get("/lock/graph"), refuses=READ, example={"client_id": "client1"})
async def graph(call: Call, body: bodies.GraphQuery) -> Graph:
    """Show who waits for whom.

    All locks with a line, or what is around one lock or one owner, the nearest first. Each node tells the deadlocks
    that it has heard of itself since it started.
    """
    key, owner = bodies.centre_of(body, call.context)
    machine = await call.linearizable()
    if key or owner:
        drawn = machine.around(key, owner, body.limit)
    else:
        drawn = machine.waited_for(body.after, body.limit)
    now_ms = _now_ms(call)
    deadlocks = call.context.parts[Deadlocks].to_answer(now_ms)
    return msgspec.convert({**in_seconds(drawn, now_ms), "deadlocks": deadlocks}, Graph)


def _now_ms(call: Call) -> int:
    """Cluster time, as well as this node knows it: good for remaining times, never for decisions."""
    return call.node().cluster_time_ms()
