"""Sends one library call to the cluster, and retries it on other nodes with the same idempotency key.

    200                       return the response
    503, connection refused   not executed: retry
    504, connection lost      possibly executed: retry with the same key
    429                       not executed: retry after the delay that the node requests
    429 from a full node      not executed: first try the other nodes, without a delay
    other errors              raise the matching exception
    timeout                   raise OutcomeUnknown if possibly executed, else Unavailable or Overloaded

A call has one deadline, on the event loop's clock. A request that may have been executed is repeated only while the
cluster stores its key. That limit uses `now_s`, because the event loop's clock may stop while the host is suspended.

The status and the reason of a response decide how it is handled; see docs/clients/http-clients.md.
"""

import asyncio
from collections.abc import Awaitable, Callable, Container, Iterator, Mapping
from dataclasses import dataclass, field, replace
from itertools import count
from math import inf
from secrets import token_hex
from typing import Any

from .._runtime.clock import now_s
from ..backoff import BETWEEN_CALLS
from ..errors import MufakatError, OutcomeUnknown, Overloaded, Unavailable, error_of
from .blocking_pool import FirstAttempt
from .link import ANSWER_SECONDS, Answer, NodeLost, Undo, Unreachable
from .nodes import Connection, Link, Nodes
from .old_sentences import lacks_jobs
from .websocket import WebSocketLink

#: An attempt's own timeout ends this long after the deadline of its call, because only a cancelled attempt is undone.
OVERRUN_SECONDS = 0.05
#: A node may take this much longer to reject a request than it took the last time.
LATE_SECONDS = 0.3
#: Delay before `ask_until_answered` repeats a call that has timed out.
RETRY_PAUSE_SECONDS = 1.0
#: Smallest `wait` of a retry. A `wait` of 0 means "do not block", which the cluster treats as a different request.
WAIT_SECONDS_MIN = 0.001
#: A retry of these operations may have a shorter `wait` than the first attempt. For other operations, the cluster
#: rejects a changed body under the same idempotency key (`idempotency_key_reused`).
WAIT_MAY_CHANGE = frozenset({"queue.deq", "queue.pop", "cache.get", "cache.read"})
#: After a response with one of these statuses, the request may have been executed.
UNKNOWN_STATUSES = (499, 500, 504)
#: These limits apply to each node separately.
NODE_LIMITS = ("node_watchers_max", "node_waiting_max", "node_listed_queues_max", "node_renewals_max")
#: A busy cluster stores a key with this prefix for two minutes instead of ten, and evicts it before other keys.
AUTOMATIC_PREFIX = "~auto."
#: A request with such a key is repeated for at most this long. The rest is a margin for delayed requests.
AUTOMATIC_SECONDS_MAX = 90.0
#: The same limit for all other keys.
KEY_SECONDS_MAX = 570.0


@dataclass(slots=True)
class FailedAttempt:
    """The result of a failed attempt that can be retried."""

    error: MufakatError
    #: True if the request may have been executed.
    is_unknown: bool = False
    #: Delay that the cluster requests before the next attempt.
    pause_s: float = 0.0
    #: The start of the attempt, by `now_s`.
    sent_s: float = 0.0
    #: Time that the node took to reject the request.
    took_s: float = 0.0
    #: The address of the node, if it is *full*: it has no room for another waiting request, but other nodes may.
    full_node: str | None = None
    #: True if the node does not host the group, and has named the nodes that do.
    is_redirect: bool = False


@dataclass(slots=True)
class _Failures:
    """The failed attempts of one call. They decide when the call is repeated, and which error ends it."""

    operation: str
    key: str | None
    until_s: float
    last: FailedAttempt | None
    #: True if any attempt may have been executed.
    is_unknown: bool = False
    #: From this time on, by `now_s`, the cluster may execute the request a second time.
    expires_s: float = inf
    #: The last response that has reported a lost majority. It explains more than a refused connection.
    no_majority: FailedAttempt | None = None
    #: The addresses of the nodes that were full since the last pause.
    full_nodes: set[str] = field(default_factory=set)

    def pause_after(self, attempt: int, tried: FailedAttempt, body: Mapping[str, Any], wait: float) -> float | None:
        """Records a failure. Returns the delay before the next attempt, or None if no time is left for one."""
        # A full node may have room after the pause.
        self.full_nodes.clear()
        self.is_unknown |= tried.is_unknown
        if tried.is_unknown and self.key is not None:
            self.expires_s = min(self.expires_s, tried.sent_s + _repeat_seconds(self.operation, self.key, body, wait))
        if tried.error.reason == "no_quorum":
            self.no_majority = tried
        left_s = min(self.until_s - asyncio.get_running_loop().time(), self.expires_s - now_s())
        if self.key is not None and not self.is_unknown and tried is self.no_majority:
            # The deadline would cut off the next response, and so make the outcome unknown.
            left_s -= tried.took_s + LATE_SECONDS
        return _pause_s(attempt, tried, left_s)

    def error(self) -> MufakatError:
        """Returns the error of a call that has used up its time."""
        if self.is_unknown and self.key is not None:
            return outcome_unknown(self.operation, "" if self.no_majority is None else f" {self.no_majority.error}")
        if self.last is None:
            return Unavailable(f"No node of `{self.operation.partition('.')[0]}` can be reached (timed out).")
        return self.last.error if self.last.error.reason or self.no_majority is None else self.no_majority.error


class Calls:
    """Sends all requests of one client, with retries and failover.

    Args:
        seconds: the timeout of a call, in addition to its `wait`.
    """

    def __init__(self, nodes: Nodes, seconds: float) -> None:
        self.nodes = nodes
        self.seconds = seconds
        #: Number of calls in progress, and an event that is set when the number drops to 0.
        self._pending = 0
        self._idle: asyncio.Event | None = None
        #: Yields unique idempotency keys, without a prefix.
        self.keys: Iterator[str] = map((token_hex(8) + "-%d").__mod__, count())

    def new_key(self, wait: float = 0.0) -> str:
        """Returns an idempotency key for one call. Any thread may call this method."""
        return (AUTOMATIC_PREFIX if wait + self.seconds <= AUTOMATIC_SECONDS_MAX else "") + next(self.keys)

    async def ask(
        self,
        operation: str,
        body: Mapping[str, Any],
        *,
        changes: bool = True,
        wait: float = 0.0,
        key: str | None = None,
        undo: Undo | None = None,
        each: float = inf,
        final: Container[str] = (),
        first: FirstAttempt | None = None,
    ) -> dict[str, Any]:
        """Calls an operation and returns the response body, in which `ok` may be false.

        Args:
            changes: True if the operation changes state and therefore needs an idempotency key.
            wait: seconds that the request may wait in the cluster.
            key: the idempotency key. By default, a new key is generated.
            undo: called with a response that arrives after the call was cancelled, for example to release a lock.
            each: the timeout of one attempt, in addition to `wait`. After a timeout, the next node is tried. By
                default, the call stays with a slow node until that node fails or is silent.
            final: error reasons that are not retried, although a later attempt might succeed.
            first: the attempt that the caller has already made with `key`. Its time counts against the timeout.

        Raises:
            MufakatError: any error in `errors` except `LockTimeout` and `LockLost`.
        """
        if changes and key is None:
            key = self.new_key(wait)
        group = operation.partition(".")[0]
        began_s = asyncio.get_running_loop().time() if first is None else first.began_s
        until_s = began_s + wait + self.seconds
        tried: dict[str, Any] | FailedAttempt | None = None
        link = self.nodes.chosen(group)
        self._pending += 1
        try:
            if first is not None:
                first.is_continued = True
                outcome = first.lost or Answer(first.status, first.body)
                tried = self._result_of(operation, first.socket, outcome, first.sent_s)
            elif link is not None and (undo is None or each < self.seconds) and link.has_room(operation, wait):
                # Fast path: make the first attempt here. Only `_retry` calls `undo` when the call's deadline passes.
                # So a call with `undo` takes this path only if the timeout of one attempt ends before that deadline.
                seconds = wait + min(each, self.seconds)
                tried = await self._try(link, operation, body, key, seconds, undo, wait)
            if isinstance(tried, dict):
                return tried
            return await self._retry(operation, body, group, wait, key, undo, each, final, tried, until_s)
        finally:
            self._pending -= 1
            if self._idle is not None and not self._pending:
                self._idle.set()

    async def ask_until_answered(
        self,
        operation: str,
        body: Mapping[str, Any],
        *,
        key: str | None = None,
        ready: Callable[[], Awaitable[object]] | None = None,
    ) -> dict[str, Any]:
        """Retries a call without a time limit. Returns the response, or an empty dict if the client closes.

        All attempts use the same idempotency key, which may expire. So the body must have a token or a receipt that
        prevents a second execution.

        Args:
            ready: awaited before each attempt.

        Raises:
            MufakatError: the cluster rejected the request.
        """
        key = AUTOMATIC_PREFIX + next(self.keys) if key is None else key
        while not self.nodes.is_closed:
            if ready is not None:
                await ready()
            try:
                return await self.ask(operation, body, key=key)
            except Unavailable, Overloaded, OutcomeUnknown:
                await asyncio.sleep(RETRY_PAUSE_SECONDS)
        return {}

    async def wait_idle(self) -> None:
        if self._pending:
            self._idle = asyncio.Event()
            await self._idle.wait()

    async def _retry(
        self,
        operation: str,
        body: Mapping[str, Any],
        group: str,
        wait: float,
        key: str | None,
        undo: Undo | None,
        each: float,
        final: Container[str],
        tried: FailedAttempt | None,
        until_s: float,
    ) -> dict[str, Any]:
        """Retries until a response arrives. At the deadline, cancels the pending request and raises an error."""
        loop = asyncio.get_running_loop()
        failures = _Failures(operation, key, until_s, tried)
        is_in_flight = False
        try:
            async with asyncio.timeout_at(until_s):
                for attempt in count(1):
                    tried, other = failures.last, None
                    if tried is not None and tried.full_node and tried.error.reason not in final:
                        failures.full_nodes.add(tried.full_node)
                        other = await self.nodes.find_other(group, failures.full_nodes)
                    if tried is not None and other is None:
                        pause_s = failures.pause_after(attempt, tried, body, wait)
                        if pause_s is None or tried.error.reason in final:
                            break
                        # A sync client cancels the calls that outlast its close, which would hide their outcome.
                        await self.nodes.wait_closed(pause_s)
                        if self.nodes.is_closed:
                            break
                    if (link := await self._link_with_room(group, wait, other, failures)) is None:
                        continue
                    # The timer above fires only in the next iteration if the process was paused in this one.
                    if loop.time() >= until_s or now_s() >= failures.expires_s:
                        break
                    if wait and failures.last is not None and (key is None or operation in WAIT_MAY_CHANGE):
                        # Send only the remaining wait time, so that a failover does not extend the total wait.
                        wait = max(until_s - self.seconds - loop.time(), WAIT_SECONDS_MIN)
                        body = {**body, "wait": wait}
                    is_in_flight = True
                    seconds = min(wait + each, until_s - loop.time() + OVERRUN_SECONDS)
                    found = await self._try(link, operation, body, key, seconds, undo, wait)
                    if not isinstance(found, FailedAttempt):
                        return found
                    failures.last, is_in_flight = found, False
        except TimeoutError:
            failures.is_unknown |= is_in_flight
        raise failures.error()

    async def _link_with_room(self, group: str, wait: float, other: Link | None, failures: _Failures) -> Link | None:
        """Returns `other` or the group's link, once it can take the request. Returns None after a failure."""
        try:
            link = other or self.nodes.chosen(group) or await self.nodes.find(group)
        except Unreachable as error:
            failures.last = FailedAttempt(Unavailable(f"No node of `{group}` can be reached ({error})."))
            return None
        if isinstance(link, WebSocketLink) and not link.has_room(failures.operation, wait):
            # This is the error of a call whose time ends during the wait.
            failures.last = FailedAttempt(error_of(link.no_room()))
            await link.wait_room(failures.operation)
            if not link.is_open:
                failures.last = FailedAttempt(Unavailable(f"The connection to {link.address} was lost."))
                return None
        return link

    async def _try(
        self,
        link: Link,
        operation: str,
        body: Mapping[str, Any],
        key: str | None,
        seconds: float,
        undo: Undo | None,
        wait: float,
    ) -> dict[str, Any] | FailedAttempt:
        """Sends the request to one node. Returns the response body or a retryable failure. Other errors raise."""
        sent_s = now_s()
        try:
            answer = await link.ask(operation, body, key, seconds, undo, wait)
        except NodeLost as lost:
            return self._result_of(operation, link, lost, sent_s)
        return self._result_of(operation, link, answer, sent_s)

    def _result_of(
        self, operation: str, link: Connection, outcome: Answer | NodeLost, sent_s: float
    ) -> dict[str, Any] | FailedAttempt:
        if isinstance(outcome, NodeLost):
            return replace(self.on_lost(operation, link, outcome), sent_s=sent_s)
        if outcome.status == 200:
            return outcome.body
        took_s = min(now_s() - sent_s, ANSWER_SECONDS)
        return replace(self.classify(operation, link, outcome), sent_s=sent_s, took_s=took_s)

    def on_lost(self, operation: str, link: Connection, lost: NodeLost) -> FailedAttempt:
        self.nodes.avoid(operation.partition(".")[0], link)
        return FailedAttempt(Unavailable(f"The connection to a node was lost ({lost})."), is_unknown=True)

    def classify(self, operation: str, link: Connection, answer: Answer) -> FailedAttempt:
        """Returns a retryable failure for an error response. Raises `MufakatError` if the error is final."""
        status, body = answer
        group = operation.partition(".")[0]
        if status in (408, 429):
            pause_s = float(body.get("retry_after_s", 1))
            is_full = body.get("limit") in NODE_LIMITS
            return FailedAttempt(error_of(body), pause_s=pause_s, full_node=link.address if is_full else None)
        if (is_unknown := status in UNKNOWN_STATUSES) or status == 503:
            self.nodes.avoid(group, link)
            return FailedAttempt(Unavailable(body["detail"], reason=body["reason"]), is_unknown=is_unknown)
        site = {group: body.get("addresses", ())}
        if status == 404 and body.get("group") == group and self.nodes.learn(link, site):
            # This node does not host the group, but it has listed the nodes that do. Retry on those nodes. If they
            # stay unreachable, the call ends with this error.
            known = ", ".join(site[group])
            return FailedAttempt(Unavailable(f"No node of `{group}` can be reached ({known})."), is_redirect=True)
        if lacks_jobs(operation, body.get("reason", ""), body.get("detail", "")):
            body = {**body, "detail": "This node is too old for job status and batches. Upgrade the cluster."}
        raise error_of(body)


def _repeat_seconds(operation: str, key: str, body: Mapping[str, Any], wait: float) -> float:
    """Returns how long after its start a request may be repeated, if it may have been executed."""
    seconds = AUTOMATIC_SECONDS_MAX if key.startswith(AUTOMATIC_PREFIX) else KEY_SECONDS_MAX
    # The cluster stores the key of a blocking request when its wait ends, which may be early. A second acquisition or
    # delivery does no harm, but a second pop would remove another message.
    return seconds + wait if "wait" in body and operation != "queue.pop" else seconds


def _pause_s(attempt: int, tried: FailedAttempt, left_s: float) -> float | None:
    """Returns the delay before the next attempt, or None if that attempt cannot start within `left_s`."""
    # Shorten the backoff near the deadline, so that the call does not give up early.
    pause_s = max(min(BETWEEN_CALLS.delay(attempt), left_s / 2), tried.pause_s)
    return None if left_s < BETWEEN_CALLS.first or pause_s >= left_s else pause_s


def outcome_unknown(operation: str, cause: str = "") -> OutcomeUnknown:
    return OutcomeUnknown(
        f"The outcome of `{operation}` is unknown: it may have been executed, or may still be. "
        f"Check the state before you repeat it.{cause}",
        reason="outcome_unknown",
    )
