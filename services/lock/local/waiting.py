"""Tracks the requests that wait for a lock at this node.

A request that cannot be granted at once joins the lock's wait list. Then one of these things happens:
- A log entry grants or rejects the request. When this node applies the entry, an event with the request's id
  delivers the result.
- The request is dropped from the wait list, or its outcome is unknown (for example after a snapshot). If there is
  time left, the node proposes the request again. This is safe, because the state machine recognizes the id.
- The client disconnects, no decision arrives in time, or the node stops. The node cancels the request, and retries
  until the cancellation is confirmed (`services.base.replicated.cancellations`). If the node stops or has no leader,
  the client will probably repeat its request elsewhere. So its owner keeps its place for `KEEP_PLACE_MS`.

If a request is granted after its client has left, the node releases the lock.
"""

import asyncio
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from mufakat_server.common.system.runtime import Background
from mufakat_server.common.yielding import in_batches
from mufakat_server.raft.errors import NotDone, OutcomeUnknown, RaftError
from mufakat_server.raft.events import CLOSED_TOPIC, PAUSED_TOPIC, RESTORED_TOPIC, UNAVAILABLE_TOPIC
from mufakat_server.raft.requests.deadlines import step_timeout
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.replicated.cancellations import Cancellations
from mufakat_server.services.base.replicated.idempotency import CANCELLED
from mufakat_server.services.base.replicated.replica import Replica

from ..replicated.commands import Acquire, AcquireMany, CancelWaits
from ..replicated.machine import LockMachine
from ..replicated.outcomes import OUTCOME_TOPIC, WaitOutcome
from ..replicated.results import AcquireResult

#: Pause before the node retries a request after an unknown outcome.
RETRY_S = 0.1
#: The state machine normally reports a timeout. If no result arrives this long after the deadline, the node treats
#: the outcome as unknown.
WAIT_GRACE_S = 2.0
#: The time in which a client must repeat a request that a node has given up. A free lock waits that long for it.
KEEP_PLACE_MS = 3_000
#: After a pause of this length, a disconnect may only mean that the client has left for another node.
FROZEN_MS = 2_000

CANCELLED_RESULT: AcquireResult = {"ok": False, "reason": CANCELLED}


class CancelledRequest(NamedTuple):
    """A request to cancel. One log entry cancels it for all its keys, so a retry never finds it half cancelled."""

    keys: tuple[str, ...]
    owner: str
    waiter: str


def _cancel_all(requests: tuple[CancelledRequest, ...], keep_ms: int = 0) -> CancelWaits:
    """Builds one command that cancels the requests. It lists all keys of each request, because the state machine
    would not find a request under a key that is already released."""
    return CancelWaits(tuple((key, each.owner, each.waiter) for each in requests for key in each.keys), keep_ms)


class Wait:
    """One waiting request. The object lasts through all attempts to propose it, until the client has a response."""

    __slots__ = ("command", "outcome", "refusal")

    def __init__(self, command: Acquire | AcquireMany) -> None:
        #: Set when this node gives up on the request and cancels it, e.g. because the group has no leader.
        self.refusal: RaftError | None = None
        self.begin(command)

    def begin(self, command: Acquire | AcquireMany) -> None:
        """Starts a new attempt, and discards the outcome of the previous attempt."""
        self.command = command
        self.outcome: asyncio.Future[AcquireResult] = asyncio.get_running_loop().create_future()

    def resolve(self, result: AcquireResult) -> None:
        if not self.outcome.done():
            self.outcome.set_result(result)

    def fail(self, error: RaftError) -> bool:
        """Fails the request. Returns False if the request already has an outcome, which its client will receive."""
        if self.outcome.done():
            return False
        self.outcome.set_exception(error)
        # Mark the exception as retrieved. If the proposal itself fails, no task awaits this future.
        self.outcome.exception()
        return True

    def check_not_failed(self) -> None:
        """Raises the `RaftError` that was passed to `fail`, if there is one."""
        if self.outcome.done():
            self.outcome.result()

    @property
    def grant_or_cancelled(self) -> AcquireResult:
        """The grant if it has arrived, otherwise `CANCELLED_RESULT`. A grant can arrive even if proposing failed."""
        outcome = self.outcome
        if outcome.done() and not outcome.cancelled() and not outcome.exception() and outcome.result()["ok"]:
            return outcome.result()
        return CANCELLED_RESULT


class LockWaits:
    """All requests that wait for locks at one node.

    Args:
        prefix: the prefix of all request ids that this node creates until it restarts.
        background: runs the tasks that outlive a request.
    """

    def __init__(self, node: Replica[LockMachine], prefix: str, background: Background) -> None:
        self._node = node
        self._prefix = prefix
        self._background = background
        self._waits: dict[str, Wait] = {}
        self._cancellations: Cancellations[CancelledRequest] = Cancellations(
            node, _cancel_all, background, size_of=lambda request: len(request.keys)
        )
        #: The cancellations of the requests that this node has given up.
        self._refusals: Cancellations[CancelledRequest] = Cancellations(
            node,
            partial(_cancel_all, keep_ms=KEEP_PLACE_MS),
            background,
            size_of=lambda request: len(request.keys),
        )
        #: Number of pauses of at least `FROZEN_MS`.
        self._freezes = 0
        node.subscribe(PAUSED_TOPIC, self._on_paused)
        node.subscribe(OUTCOME_TOPIC, self._on_outcome)
        node.subscribe(RESTORED_TOPIC, self._on_restored)
        node.subscribe(CLOSED_TOPIC, self._refuse_all)
        node.subscribe(UNAVAILABLE_TOPIC, self._on_unavailable)

    @property
    def machine(self) -> LockMachine:
        """The lock state machine. Installing a snapshot replaces this object."""
        return self._node.machine.inner

    @property
    def waiting(self) -> int:
        return len(self._waits)

    @property
    def cancelling(self) -> int:
        """The number of cancellations that are not confirmed yet."""
        return len(self._cancellations) + len(self._refusals)

    async def acquire(self, call: Call, command: Acquire | AcquireMany) -> AcquireResult:
        """Proposes a request that may wait, and returns its final result.

        Raises:
            RaftError: see `RaftReplica.propose`. The request is then cancelled, unless it was certainly not applied.
        """
        wait = self._waits[command.waiter] = Wait(command)
        freezes = self._freezes
        try:
            result = await self._retry_until_decided(call, wait, command)
        except asyncio.CancelledError, OutcomeUnknown:
            if wait.refusal is None:
                self._cancel(command, keeps_place=self._freezes != freezes)
            raise
        finally:
            del self._waits[command.waiter]
        call.undo = partial(self._cancel, command)
        return result

    async def _retry_until_decided(self, call: Call, wait: Wait, asked: Acquire | AcquireMany) -> AcquireResult:
        loop = asyncio.get_running_loop()
        until = loop.time() + asked.wait_ms / 1000
        unknown: OutcomeUnknown | None = None
        while True:
            try:
                result = await self._attempt(call, wait, asked)
            except OutcomeUnknown as error:
                unknown, result = error, wait.grant_or_cancelled
            except NotDone:
                if unknown is None:
                    raise
                # This attempt was not applied, but an earlier attempt may still get the lock. Check for its grant
                # before and after the pause.
                if not wait.grant_or_cancelled["ok"]:
                    if self._node.closed is not None:
                        raise unknown from None
                    await asyncio.sleep(RETRY_S)
                result = wait.grant_or_cancelled
            else:
                unknown = None
            if result.get("reason") != CANCELLED:
                return result
            if wait.refusal is not None:
                # Do not retry: the pending cancellation of this request could release a lock that the retry gets.
                raise unknown or wait.refusal
            left_ms = round((until - loop.time()) * 1000)
            if left_ms <= 0:
                if unknown is not None:
                    raise unknown
                return self.machine.timeout_of(asked)
            wait.begin(replace(asked, wait_ms=left_ms))

    async def _attempt(self, call: Call, wait: Wait, asked: Acquire | AcquireMany) -> AcquireResult:
        """Makes one attempt. `asked` is the client's original command; `wait.command` has the remaining wait time."""
        result = await call.replicate_at(self._node, wait.command, asked)
        if result.get("waiting"):
            return await self._decision(wait, call.deadline_ms)
        # If the Raft node has stopped in the meantime, this request is being cancelled. Do not report a grant.
        wait.check_not_failed()
        result.pop("waiter", None)
        return result

    async def _decision(self, wait: Wait, deadline_ms: int) -> AcquireResult:
        extension = self._node.deadlines.extension(deadline_ms, wait_ms=wait.command.wait_ms)
        try:
            async with step_timeout(wait.command.wait_ms / 1000 + WAIT_GRACE_S, extension):
                return await wait.outcome
        except TimeoutError:
            raise OutcomeUnknown("the wait was not decided in time; retry with the same idempotency key") from None

    def _cancel(self, command: Acquire | AcquireMany, *, keeps_place: bool = False) -> None:
        cancellations = self._refusals if keeps_place else self._cancellations
        cancellations.add(command.waiter, CancelledRequest(command.keys, command.owner, command.waiter))

    def _on_paused(self, pause_ms: int) -> None:
        self._freezes += pause_ms >= FROZEN_MS

    def _on_outcome(self, event: WaitOutcome) -> None:
        wait = self._waits.get(event.waiter)
        if wait is not None:
            wait.resolve(event.answer)
        elif event.answer["ok"] and event.waiter.startswith(self._prefix):
            # Undo the grant. The request came from this node, but its client no longer waits for the result.
            keys = tuple(each["key"] for each in event.answer.get("locks", ())) or (event.key,)
            self._cancellations.add(event.waiter, CancelledRequest(keys, event.owner, event.waiter))

    def _on_restored(self, _: object) -> None:
        """Fails the requests that are no longer in the wait lists after a snapshot was installed. This node skipped
        the entries that decided them, so no event will arrive. Such a request may have been granted."""
        machine = self.machine
        for wait in self._waits.values():
            command = wait.command
            if not machine.is_waiting(command.key, command.owner, command.waiter):
                wait.fail(OutcomeUnknown("the outcome is in a snapshot"))

    def _refuse_all(self, error: RaftError) -> None:
        """Fails and cancels all waiting requests, because this node no longer takes part in the group. A request
        that was already granted keeps its lock."""
        for wait in self._waits.values():
            self._refuse(wait, error)

    def _refuse(self, wait: Wait, error: RaftError) -> None:
        if wait.fail(error):
            wait.refusal = error
            self._cancel(wait.command, keeps_place=True)

    def _on_unavailable(self, error: RaftError) -> None:
        """Fails and cancels all waiting requests, a few at a time, so that the work does not delay an election."""
        self._background.start("reject waits", self._refuse_in_turns(error))

    async def _refuse_in_turns(self, error: RaftError) -> None:
        async for wait in in_batches(tuple(self._waits.values())):
            self._refuse(wait, error)
