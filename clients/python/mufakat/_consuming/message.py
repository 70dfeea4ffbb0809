"""A delivered message, and the requests that settle or extend it. `messages` describes its life cycle."""

import asyncio
import logging
import time
from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from types import TracebackType
from typing import Any, Literal, Protocol

import msgspec

from .._client.base import ClientBase
from .._client.hooks import Ask, ask_observed
from .._client.isolation import Isolation, entered_messages
from .._connection.calls import Calls
from .._connection.old_sentences import is_unknown_field
from .._runtime.awaiting import AwaitCheck, methods_must_be_awaited
from .._runtime.tasks import Body
from .._values.arguments import seconds, several, text
from .._values.forms import BATCH_MAX
from ..backoff import Backoff
from ..errors import OutcomeUnknown, Overloaded, Refused, Unavailable
from ..holds import Scope, hold_seconds, scope_of
from ..outcomes import SUCCEEDED, Kind, Outcome, outcome_of, without_surrogates
from ..outcomes import reason_of as reason_of
from .progress import ProgressReports, encoded_progress
from .results import REASON_MAX as REASON_MAX
from .results import missing_fields, result_fields

#: Leaving a `with` block waits at most this long for the ack or nack. A slower request continues in the background.
END_SECONDS = 2.0
#: The visibility timeout of a queue whose settings are unchanged.
VISIBILITY_SECONDS = 30.0
#: The default of `retry`, which leaves the backoff to the queue. Only its identity counts, not its delays.
RETRY = Backoff(first=1.0, factor=2.0, longest=300.0)
#: The start of a shortened traceback gets this many characters, even if the exception has a long message.
_TRACEBACK_START_MIN = 200
_OMITTED_FRAMES = "\n  ...\n"
#: After these errors, a later attempt to settle a message may succeed.
_TEMPORARY = (asyncio.CancelledError, Unavailable, Overloaded, OutcomeUnknown)


logger: logging.Logger = logging.getLogger("mufakat")


@dataclass(frozen=True, slots=True)
class Draft:
    """A message that has not been sent yet. `Queue.draft` creates one for `Client.send_all` or `Message.ack`."""

    body: Mapping[str, Any]


def _body_of(draft: Draft) -> Mapping[str, Any]:
    if not isinstance(draft, Draft):
        raise TypeError(f"`then` contains a {type(draft).__name__}, but must be a list of `queue.draft(payload)`.")
    return draft.body


@dataclass(slots=True)
class Settling:
    """An ack, nack or reject, and its progress."""

    operation: str
    #: The fields of the request, except those that name the delivery.
    fields: Mapping[str, Any]
    #: The follow-up messages of an ack.
    then: object
    #: True if the cluster has answered that the request had no effect.
    has_failed: bool = False
    #: Repeats the request in the background after its caller got an error or was cancelled.
    retrying: asyncio.Task[Any] | None = None
    #: The temporary error that prevented an ack with follow-up messages.
    obstacle: str = ""

    def is_repeated_by(self, operation: str, then: object) -> bool:
        return operation == self.operation and then in (None, self.then)


class Receiver(Protocol):
    """The consumer that received a message."""

    client: ClientBase
    isolation: Isolation
    loop: asyncio.AbstractEventLoop
    is_subscribed: bool
    visibility: float | None
    retry: Backoff | None

    def on_ended(self) -> None: ...

    def on_forgotten(self) -> None: ...

    def discard(self, delivery: Mapping[str, str]) -> None: ...

    def discard_soon(self, delivery: Mapping[str, str]) -> None: ...


@methods_must_be_awaited
class Message[Payload]:
    """A delivered message. `async with` acknowledges it when the body succeeds. If the body raises, the message is
    redelivered later, or treated as a `Reject`, `Snooze` or `Hold` asks. Each exception propagates.

    The block raises `RuntimeError` if its body has called an `async` method of the library without awaiting it.

    Attributes:
        id: the message id, which is the same in each delivery.
        payload: the value that was sent.
        delivery: the number of deliveries, including this one.
        queue: the name of its queue.
        headers: the headers that were sent with the payload.
        group: its message group, or None.
        keep: the seconds for which the job and its result will be remembered, or None.
        batch, member: the name of its batch and its key there, or None. A final job has no key.
        source, failure: in a dead-letter queue, the queue in which the job has failed and the reason, or None.
        is_suspect: True if earlier deliveries ended without a response, so the message may crash its consumers.
        notes: values that a middleware passes from `around_job` to `around_call`. They are not stored.
        outcome: the `Outcome` of its job, or None until the job ends. Only a middleware sees the outcome's `error`.
    """

    def __init__(self, consumer: Receiver, told: Mapping[str, Any], payload: Payload) -> None:
        self.id: str = str(told["msg_id"])
        self.payload = payload
        self.delivery: int = int(told["delivery"])
        self.queue: str = str(told["queue"])
        self.headers: Mapping[str, Any] = told.get("headers", {})
        self.group: str | None = told.get("group")
        self.keep: float | None = told.get("keep")
        self.batch: str | None = told.get("batch")
        self.member: str | None = told.get("member")
        self.source: str | None = told.get("source")
        self.failure: str | None = told.get("failure")
        # An age does not depend on the node's clock.
        self._sent_s: float = time.time() - told["age_s"]
        self._is_last_delivery = "last_attempt" in told
        self._receipt = str(told["receipt"])
        #: The fields that name this delivery in a request.
        self._named = {"msg_id": self.id, "receipt": self._receipt}
        #: True if earlier deliveries were never settled, so this message may be crashing its consumers.
        self.is_suspect: bool = "suspect" in told
        self._consumer = consumer
        self._has_ended = False
        self._lost = self._was_requeued = False
        #: True while the message is cancelled, and still has its place in the queue.
        self._is_cancelled = False
        #: True once the exiting process has left the message to its timeout.
        self._is_left = False
        #: `taken` means that the program has the message, but may never say when its work on it has ended.
        self.stage: Literal["buffered", "taken", "running"] = "buffered"
        #: True while the consumer extends the message and counts it towards its concurrency.
        self.is_held: bool = True
        #: The visibility timeout: the consumer's, or else the one that the delivery has reported.
        self.visibility: float = consumer.visibility or told["visibility"]
        #: The event loop time of the next extension. Used only if the queue's visibility timeout applies.
        self.renew_at_s: float = 0.0
        #: The state that the cluster reported after a nack, such as `delayed` or `dead`. Empty if unknown.
        self.state_after_nack: str = ""
        #: The backoff that `fail` has chosen. 0 means the queue's backoff.
        self.retry_delay: float = 0.0
        #: True if the worker itself stops the handler. The delivery then does not count as an attempt.
        self.is_interrupted: bool = False
        #: True once the handler has succeeded. The ack may still wait for the event loop.
        self.has_succeeded: bool = False
        #: The latest request to settle the message.
        self._settling: Settling | None = None
        self._body: Body | None = None
        self._await_check: AwaitCheck | None = None
        self.outcome: Outcome | None = None
        self.notes: dict[str, Any] = {}
        #: True once the program has entered a `with` block that will settle the message.
        self.is_entered: bool = False
        #: True while that block runs, even if the message is settled or lost.
        self.is_in_block: bool = False
        #: The return value of the worker function, if the job has a `keep`.
        self._returned: Any = None
        self._reports: ProgressReports | None = None

    def __repr__(self) -> str:
        return f"<Message {self.id} of {self.queue!r}, delivery {self.delivery}>"

    @property
    def has_ended(self) -> bool:
        """True once the program has acknowledged, requeued or rejected the message."""
        return self._has_ended

    @property
    def lost(self) -> bool:
        """True if the message was cancelled, or was requeued so that another consumer may have it."""
        return self._lost

    @property
    def is_taken_away(self) -> bool:
        """True if the cluster has ended this delivery before its job, other than by a cancellation."""
        return self._was_requeued or (self._settling is not None and self._settling.has_failed and not self._lost)

    @property
    def _addresses(self) -> Set[str]:
        """The addresses that its client was given."""
        return self._consumer.client.unbound_calls.nodes.given

    @property
    def is_last_attempt(self) -> bool:
        """True if a failure now makes a dead letter, because of `max_attempts` or the queue's `max_deliveries`."""
        retry = self._consumer.retry
        return self._is_last_delivery or (retry is not None and retry.is_last(self.delivery))

    @property
    def sent_at(self) -> datetime:
        """The time of the send, in UTC and by this host's clock. The time in transit makes it slightly late."""
        return datetime.fromtimestamp(self._sent_s, UTC)

    async def ack(self, *, result: Any = None, then: Iterable[Draft] = ()) -> bool:
        """Acknowledges the message, so that the queue deletes it. Returns False if it is `lost` or was requeued.

        Args:
            result: what `Job.result` returns. It is ignored if the job has no `keep`. If it cannot be encoded or is
                too large, that is logged, and the job is done without it.
            then: follow-up messages. They are sent atomically with the acknowledgement. If the message was
                cancelled, they are not sent, and it is `lost`.

        Raises:
            Overloaded, Unavailable: with `then`, nothing was done, for example because the next queue is full. Call
                `ack` again, or `nack`. Otherwise the message is requeued at the end of its `with` block, or without
                such a block after one visibility timeout. Without `then`, see `OutcomeUnknown`.
            OutcomeUnknown: the client repeats the request in the background, until you call `nack` or `reject`.
        """
        self.check_awaited()
        drafts = [*map(_body_of, several(then, "then"))]
        fields = self._result_fields(result) if self.keep else {}
        return await self._end("queue.ack", {**fields, "then": drafts} if drafts else fields)

    def _result_fields(self, result: Any) -> dict[str, Any]:
        if isinstance(result, Draft):
            return missing_fields(self.id, "it is a draft, which was not sent; pass it to `ack(then=[...])`")
        return result_fields(self.id, result)

    def progress(self, value: Any) -> None:
        """Reports how far the job is, for `Job.status`. It returns at once, and any thread may call it.

        The latest value is sent in the background, at most four times per second. A value that is still unsent at
        the end of the job is dropped.

        Raises:
            TypeError: the value has no JSON form.
            ValueError: its JSON has more than 4 KiB.
        """
        self._report(encoded_progress(value))

    def _report(self, progress: msgspec.Raw) -> None:
        self._reports = self._reports or ProgressReports(self._consumer.loop, self._consumer.client.background)
        self._reports.report(progress, self._send_progress)

    async def _send_progress(self, progress: msgspec.Raw) -> None:
        if self.is_held and not self._has_ended and not self._is_left:
            await self._extend({"visibility": self.visibility, "progress": progress})

    def on_returned(self, value: Any) -> None:
        """Records the return value of the worker function, for the ack. Any thread may call this method."""
        if self.keep:
            self._returned = value

    async def nack(self, delay: float | None = None, *, reason: str | None = None, hold: Scope | None = None) -> bool:
        """Reports a failed attempt, and requeues the message for redelivery after `delay` seconds.

        Args:
            delay: by default, the queue's backoff. With 0, the message waits only if the queue has a `retry_delay`.
            reason: stored for operators.
            hold: `group` or `queue`. No message of this message's group or queue is delivered during the `delay`.
                Like `Hold`, this uses no attempt.

        Raises:
            Refused: the message has no group to hold. It was still requeued with its `delay`.
        """
        fields: dict[str, Any] = {}
        if hold is not None:
            fields = {"hold": scope_of(hold, "hold"), "delay": hold_seconds(delay or 0.0, "delay"), "unseen": True}
        elif delay is not None:
            fields = {"delay": seconds(delay, "delay")}
        return await self._end("queue.nack", {**fields, **_reason_field(reason)})

    async def give_back(self, delay: float = 0.0) -> bool:
        """Requeues an unprocessed message after `delay` seconds. This delivery does not count as an attempt."""
        later = {"delay": delay} if seconds(delay, "delay") else {}
        return await self._end("queue.nack", {"unseen": True, **later})

    async def reject(self, *, reason: str | None = None) -> bool:
        """Moves the message to the dead letters. `reason` is stored with it."""
        return await self._end("queue.reject", _reason_field(reason))

    async def interrupt(self) -> bool:
        """Like `give_back`, for a job that has started. The end of its `ttl` then makes a dead letter."""
        return await self._end("queue.nack", {"unseen": True, "interrupted": True})

    def on_entered(self) -> None:
        """Called at the start of a `with`, by the task or thread that runs its body."""
        self.stage, self.is_in_block = "running", True
        self._consumer.isolation.enter(self)

    async def __aenter__(self) -> Message[Payload]:
        self._body, self._await_check = Body(), AwaitCheck()
        self.on_entered()
        if self._lost:
            self._body.stop()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        assert self._body is not None and self._await_check is not None, "`__aenter__` was called"
        is_stopped, self.is_in_block = self._body.end(error), False
        # A worker has already checked and concluded its job. An error here would end `run`.
        if (dropped := self._await_check.end()) and error is None and self.outcome is None:
            await self._leave(_never_awaited(dropped))
            raise _never_awaited(dropped)
        await self._leave(error)
        # If the message was lost, its `with` block was cancelled. Returning True hides that cancellation.
        return is_stopped

    def check_awaited(self) -> None:
        """Raises `RuntimeError` if the body of `async with` has dropped a coroutine of the library so far."""
        if self._await_check is not None and (dropped := self._await_check.take_dropped()):
            self.has_succeeded = False
            raise _never_awaited(dropped)

    async def _leave(self, error: BaseException | None) -> None:
        if self._is_left and error is not None:
            # The job's thread may still run, and any request would free its place.
            self._is_cancelled = False
            self._release()
        elif self._is_cancelled:
            self._discard()
        elif not self._has_ended and not self._lost:
            await self.end_by(error)

    def conclude(self, error: BaseException | None) -> Outcome:
        """Decides the outcome of the job from the error that has ended it. None means that it has returned."""
        settling = self._settling
        if self._lost:
            self.outcome = Outcome("lost", error)
        elif error is not None:
            self.outcome = outcome_of(error, is_interrupted=self.is_interrupted)
        elif settling is not None and settling.obstacle:
            # A plain ack would lose the follow-up messages that the job could not send.
            self.outcome, self.has_succeeded = Outcome("failed", reason=settling.obstacle), False
        elif settling is not None and self._has_ended:
            self.outcome = _outcome_of_request(settling)
            if self._returned is not None and self.outcome is SUCCEEDED and "result" not in settling.fields:
                logger.warning("%r has called `ack`, so its return value is ignored; pass it as `result`", self)
        else:
            self.outcome, self.has_succeeded = SUCCEEDED, True
        return self.outcome

    async def end_by(self, error: BaseException | None) -> None:
        """Settles the message according to the end of its job; see `conclude`."""
        outcome = self.outcome or self.conclude(error)
        if outcome.error is not None:
            # The traceback references this object, and a cycle would keep the job's variables alive.
            self.outcome = replace(outcome, error=None)
        end = self.ack(result=self._returned) if outcome is SUCCEEDED else self._carry_out(outcome)
        await self._consumer.client.see_through(end, END_SECONDS)

    async def _carry_out(self, outcome: Outcome) -> bool:
        try:
            match outcome.kind:
                case "failed":
                    return await self.fail(outcome.reason or "")
                case "rejected":
                    hold = {"hold": outcome.hold, "delay": outcome.seconds} if outcome.hold else {}
                    return await self._end("queue.reject", {**hold, **_reason_field(outcome.reason)})
                case "held":
                    return await self.nack(outcome.seconds, reason=outcome.reason, hold=outcome.hold)
                case "snoozed":
                    return await self._end("queue.nack", {"snooze": True, "unseen": True, "delay": outcome.seconds})
                case "interrupted":
                    return await self.interrupt()
                case _:
                    # A stop is not a failure, so other consumers may get the message without a delay. For a lost
                    # message, this only frees its place.
                    return await self.nack(0)
        except Refused as error:
            if outcome.hold is None:
                raise
            logger.warning("%r cannot hold its %s: %s", self, outcome.hold, error)
            return False

    async def fail(self, reason: str) -> bool:
        """Ends a failed attempt. The message is retried after a backoff, or becomes a dead letter after the last."""
        retry = self._consumer.retry
        if retry is None or retry is RETRY:
            return await self.nack(reason=reason)
        if retry.is_last(self.delivery):
            return await self.reject(reason=reason)
        self.retry_delay = retry.delay(self.delivery)
        return await self.nack(self.retry_delay, reason=reason)

    def __del__(self) -> None:
        if self.is_held:
            self._consumer.on_forgotten()
        if self._is_cancelled:
            self._consumer.discard_soon(self._named)

    def _release(self) -> None:
        if self.is_held:
            self.is_held = False
            self._consumer.on_ended()

    def _discard(self) -> None:
        """Frees the place of a cancelled message, on which no work runs any more."""
        self._is_cancelled = False
        self._consumer.discard(self._named)
        self._release()

    def _start_settling(self, operation: str, more: Mapping[str, Any]) -> Settling | None:
        """Ends the message. Returns None if no request is needed; `_known_result` then has the result."""
        then, earlier = more.get("then"), self._settling
        if self._has_ended and earlier is not None:
            if earlier.is_repeated_by(operation, then):
                return None
            # Only an unanswered request can be replaced. If it has taken effect, the cluster rejects the new one.
            if earlier.retrying is None or not earlier.retrying.cancel():
                return None
        self._has_ended = True
        if self._lost:
            if self._is_cancelled:
                self._discard()
            return None
        settling = self._settling = Settling(operation, more, then)
        # The message stays unsettled if its follow-up messages are rejected, so hold it until the response arrives.
        # A `hold` must also take effect first. Otherwise the new credit would fetch a message that it should stop.
        if not then and "hold" not in more:
            self._release()
        return settling

    async def _known_result(self, operation: str, then: object) -> bool:
        earlier = self._settling
        if earlier is None or not earlier.is_repeated_by(operation, then):
            return False
        if earlier.then and earlier.retrying is not None:
            return await self._result_of(earlier.retrying)
        return not earlier.has_failed and not self._lost

    def _retry(self, settling: Settling) -> None:
        """Repeats an unanswered request in the background. Otherwise another consumer would repeat the work."""
        client = self._consumer.client
        ask = self._observed(client.calls.ask_until_answered, settling.then)
        retrying = _settle(ask, settling.operation, {**self._named, **settling.fields})
        settling.retrying = client.background.start(retrying, f"mufakat retries settling {self!r}")

    async def _end(self, operation: str, more: Mapping[str, Any]) -> bool:
        then = more.get("then")
        if (settling := self._start_settling(operation, more)) is None:
            has_succeeded = await self._known_result(operation, then)
            if then and not has_succeeded:
                await self._observed(_refuse_unsent, then)(operation, more)
            return has_succeeded
        body = {**self._named, **more}
        client = self._consumer.client
        try:
            answer = await _settle(self._observed(client.calls.ask, then), operation, body)
        except _TEMPORARY as error:
            if then and isinstance(error, Unavailable | Overloaded):
                self._has_ended, settling.obstacle = False, reason_of(error)
                asyncio.get_running_loop().call_later(self.visibility, self._give_up, settling)
            else:
                self._retry(settling)
            raise
        except Exception:
            # The request was rejected or could not be encoded. The program may retry only an `ack(then=...)`.
            self._has_ended, settling.has_failed = not then, True
            raise
        finally:
            if self._has_ended:
                self._release()
        if "warning" in answer:
            logger.warning("follow-up messages of %r: %s", self, answer["warning"])
        if answer.get("reason") == "message_cancelled":
            self._lost = True
            logger.warning("%r was cancelled, so its follow-up messages were not sent", self)
        self.state_after_nack = answer.get("state", "")
        settling.has_failed = not answer["ok"]
        return not settling.has_failed

    def _observed(self, ask: Ask, then: object) -> Ask:
        """An ack with follow-up messages is a send, so the middleware encloses it."""
        middleware = self._consumer.client.middleware
        return partial(ask_observed, middleware, ask) if then and middleware else ask

    async def _result_of(self, retrying: asyncio.Task[Any]) -> bool:
        """Waits for an ack that is repeated in the background, and returns True if it has succeeded."""
        await asyncio.wait({retrying}, timeout=self._consumer.client.calls.seconds)
        if not retrying.done() or retrying.cancelled() or not retrying.result():
            detail = "The outcome of `queue.ack` is still unknown. If it fails, the message may be delivered again."
            raise OutcomeUnknown(detail, reason="outcome_unknown")
        return bool(retrying.result()["ok"])

    def _give_up(self, settling: Settling) -> None:
        """Requeues the message if the program has ignored its failed ack. It would otherwise block its consumer."""
        if settling is self._settling and not self.is_entered and not self._lost:
            self._consumer.client.background.start(self.fail(settling.obstacle), f"mufakat requeues {self!r}")

    async def extend(self, visibility: float) -> None:
        """Hides the message for another `visibility` seconds. Consumers call this automatically."""
        await self._extend({"visibility": seconds(visibility, "visibility")})

    async def renew(self, *, last_attempt: bool | None = None) -> None:
        """Restarts the visibility timeout. `last_attempt.py` explains the argument."""
        # Repeat the known length. If the queue's setting was lowered, it could end before the next extension.
        more = {} if last_attempt is None else {"last_attempt": last_attempt}
        if not self._is_left:
            await self._extend({"visibility": self.visibility, **more})

    async def renew_through(self, calls: Calls) -> None:
        """Like `renew`, for another thread. It leaves the reaction to a lost message to the message's event loop."""
        if not self._is_left:
            await calls.ask("queue.extend", {**self._named, "visibility": self.visibility}, changes=False)

    async def end_through(self, calls: Calls, delay: float) -> None:
        """Settles the message from another thread, because the process is about to end. An unfinished message is
        requeued after `delay`, and uses up no attempt. A job that still runs keeps its place until then.

        Has no effect if the cluster has an earlier settlement.
        """
        # The event loop may not have seen yet that a thread has returned without completing its calls.
        is_prevented = self._settling is not None and bool(self._settling.obstacle)
        has_dropped = self._await_check is not None and self._await_check.has_unstarted
        if self.has_succeeded and not is_prevented and not has_dropped:
            await _settle(calls.ask, "queue.ack", {**self._named, **self._result_fields(self._returned)})
        elif not (self.is_in_block and self.outcome is None and await self._keep_place(calls, delay)):
            started = {} if self.stage == "buffered" else {"interrupted": True}
            await _settle(calls.ask, "queue.nack", {**self._named, "unseen": True, "delay": delay, **started})

    async def _keep_place(self, calls: Calls, seconds: float) -> bool:
        """Returns False if a node is too old for that."""
        self._is_left = True
        try:
            await calls.ask(
                "queue.extend", {**self._named, "visibility": seconds, "interrupted": True}, changes=False
            )
        except Refused:
            return False
        return True

    async def _extend(self, fields: Mapping[str, Any]) -> dict[str, Any]:
        body = {**self._named, **fields}
        if self._consumer.is_subscribed:
            # Tie the message to this connection. If the process dies, it is requeued before its visibility timeout.
            body["consumed"] = True
        answer = await self._consumer.client.calls.ask("queue.extend", body, changes=False)
        if answer.get("reason") == "message_cancelled":
            self._on_cancelled()
        elif not answer["ok"]:
            self.on_lost()
        return answer

    def _on_cancelled(self) -> None:
        """Stops the handler. A thread cannot be stopped, so the message is extended until the handler has ended."""
        if self._has_ended or self._lost:
            return
        self._lost = self._is_cancelled = True
        if self.stage == "buffered":
            self._discard()
        elif self.stage == "taken":
            # A program that reads `lost` may keep the message and never settle it. That must not block the queue.
            self._release()
        elif self._body is not None:
            self._body.stop()

    def on_lost(self, *, is_closed: bool = False) -> None:
        """Stops the handler, because the message was requeued or removed, or because the client was closed."""
        if self._is_cancelled or not (self._has_ended or self._lost):
            self._lost, self._is_cancelled, self._was_requeued = True, False, not is_closed
            # Let the consumer receive another message now, and not only when this object is garbage-collected.
            self._release()
            # A handler that closes the client itself must not be cancelled during that call.
            if self._body is not None and not (is_closed and self._body.is_current_task):
                self._body.stop()


def handled_message() -> Message[Any] | None:
    """Returns the message of the worker function or the `with message` block in which the caller runs."""
    inside = (each for each in reversed(entered_messages()) if isinstance(each, Message) and each.is_in_block)
    return next(inside, None)


async def ack_many(client: ClientBase, messages: Iterable[Message[Any]]) -> list[bool]:
    """Works like `Message.ack` for each message, but sends one request per batch."""
    given = [*several(messages, "messages")]
    for each in given:
        if not isinstance(each, Message):
            raise TypeError(f"`messages` contains a {type(each).__name__}, but must be a list of received messages.")
        if each._consumer.client is not client:
            raise ValueError(f"{each!r} was received by another client. Acknowledge it through that client.")
    # All messages end before the first await, so that a cancellation leaves none of them unsettled.
    unanswered = [(each, settling) for each in given if (settling := each._start_settling("queue.ack", {}))]
    try:
        while batch := unanswered[:BATCH_MAX]:
            answer = await client.calls.ask("queue.ack", {"messages": [each._named for each, _ in batch]})
            for (_, settling), result in zip(batch, answer["results"], strict=True):
                settling.has_failed = not result["ok"]
            del unanswered[:BATCH_MAX]
    except _TEMPORARY:
        # Each message gets its own retries, because its `nack` or `reject` may replace them.
        for each, settling in unanswered:
            each._retry(settling)
        raise
    except Exception:
        for _, settling in unanswered:
            settling.has_failed = True
        raise
    return [await each._known_result("queue.ack", None) for each in given]


def _never_awaited(dropped: str) -> RuntimeError:
    return RuntimeError(
        f"{dropped} Add `await`. In a function without `async`, use `mufakat.sync.current_message()` and a client of "
        "`mufakat.sync`. To skip a call on purpose, `close()` its coroutine."
    )


def _outcome_of_request(settling: Settling) -> Outcome:
    """Returns the outcome of a job that has settled its message itself, and has then returned."""
    if settling.operation == "queue.ack":
        return SUCCEEDED
    fields = settling.fields
    requeued: Kind = "held" if "hold" in fields else "snoozed" if "unseen" in fields else "failed"
    kind = requeued if settling.operation == "queue.nack" else "rejected"
    return Outcome(kind, None, fields.get("reason"), fields.get("delay", 0.0), fields.get("hold"))


def _reason_field(reason: str | None) -> dict[str, str]:
    return {} if reason is None else {"reason": _shortened(without_surrogates(text(reason, "reason")))}


def _shortened(reason: str) -> str:
    """Cuts a reason to `REASON_MAX`. A traceback loses frames first, because its exception follows the last frame."""
    last_frame = reason.rpartition('  File "')[0].rfind("\n") + 1
    start, end = reason[:last_frame], reason[last_frame:]
    room = max(_TRACEBACK_START_MIN, REASON_MAX - len(end))
    if len(start) > room:
        start = start[: room - len(_OMITTED_FRAMES)].rsplit("\n", 1)[0] + _OMITTED_FRAMES
    return (start + end)[:REASON_MAX]


async def _refuse_unsent(operation: str, body: Mapping[str, Any]) -> dict[str, Any]:
    """Stands in for a request that cannot succeed, so that the middleware learns of its unsent follow-up messages."""
    detail = "The message was lost or already settled, so its follow-up messages were not sent."
    return {"ok": False, "reason": "not_in_flight", "detail": detail}


async def _settle(ask: Ask, operation: str, body: Mapping[str, Any]) -> dict[str, Any]:
    """Repeats the request without `hold`, `interrupted` or `result` if a node rejects that field."""
    try:
        return await ask(operation, body)
    except Refused as error:
        if "result" in body and error.reason in ("too_large", "bad_request"):
            # The follow-up messages may be the cause instead. The second request then fails too.
            missing = missing_fields(body["msg_id"], f"the request with the result was refused: {error}")
            return await ask(operation, {**_without(body, "result"), **missing})
        if is_unknown_field("interrupted", error.detail):
            # A node of 0.5.0 does not know the field. With `unseen`, the job uses no attempt there either.
            return await ask(operation, _without(body, "interrupted"))
        if error.reason != "bad_request" or "hold" not in body:
            raise
        is_nack = operation == "queue.nack"
        rest = _without(body, "hold") if is_nack else _without(body, "hold", "delay")
        answer = await ask(operation, {**rest, "snooze": True} if is_nack else rest)
        if not answer.get("ok"):
            return answer
        outcome = "was requeued with its delay" if is_nack else "is a dead letter"
        raise Refused(f"{error} The message {outcome}, but nothing else waits.", reason=error.reason) from None


def _without(body: Mapping[str, Any], *names: str) -> dict[str, Any]:
    return {name: value for name, value in body.items() if name not in names}
