"""Runs the middleware of a client around a send or a job. `middleware` has the class that users extend.

A middleware only observes. Its errors are logged, and it can neither stop an operation nor change its result.
"""

import inspect
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Protocol

from .._runtime.awaiting import AwaitCheck
from .._values.arguments import text
from .._values.encoding import encode
from .._values.parts import check_parts
from ..errors import OutcomeUnknown, Refused, error_of

#: `Calls.ask`, or a function like it.
Ask = Callable[[str, Mapping[str, Any]], Awaitable[dict[str, Any]]]
#: A method of a middleware.
Hook = Callable[[Any], AbstractContextManager[object]]

#: The field of a new message with the headers of a middleware. They do not count for an idempotency key.
_ADDED = "trace_headers"
#: The field with the new messages of each operation. The body of `queue.push` is the message itself.
_MESSAGES = {"queue.enq_batch": "messages", "queue.ack": "then", "queue.batch.open": "final"}
_CLOSED = "The client was closed before the cluster responded."
_NO_MIDDLEWARE = nullcontext()

logger: logging.Logger = logging.getLogger("mufakat")


@dataclass(frozen=True, slots=True)
class Send:
    """One request that enqueues messages, as `Middleware.around_send` sees it.

    Attributes:
        queues: the queue of each message.
        headers: empty at first. The headers that a middleware puts here are added to each message. A message's own
            header with the same name wins.
        ids: the id of each message, once the cluster has stored them. It stays empty if the request fails.
    """

    queues: tuple[str, ...]
    headers: dict[str, Any] = field(default_factory=dict)
    ids: list[str] = field(default_factory=list)


class Hooks(Protocol):
    """A `Middleware`."""

    def around_send(self, send: Send, /) -> AbstractContextManager[object]: ...

    def around_job(self, message: Any, /) -> AbstractContextManager[object]: ...


def middleware_of(middleware: Iterable[Hooks]) -> tuple[Hooks, ...]:
    """Validates the argument `middleware`. A mistake would otherwise only be logged, at each send and job."""
    if not isinstance(middleware, Iterable):
        raise TypeError(f"`middleware` is {middleware!r}, but must be a list.")
    found = tuple(middleware)
    for each in found:
        for name in ("around_send", "around_job", *(["around_call"] if hasattr(each, "around_call") else [])):
            if isinstance(each, type) or not callable(hook := getattr(each, name, None)):
                raise TypeError(f"`middleware` contains {each!r}, but needs instances of `mufakat.Middleware`.")
            inner = inspect.unwrap(hook)
            is_async = inspect.iscoroutinefunction(inner) or inspect.isasyncgenfunction(inner)
            if is_async or inspect.isgeneratorfunction(hook):
                raise TypeError(
                    f"{type(each).__name__}.{name} must return a synchronous context manager. Write it without "
                    "`async`, and decorate it with `@contextlib.contextmanager`."
                )
    return found


def around(hooks: Sequence[Hook], message: object) -> AbstractContextManager[object]:
    """Enters methods of the middleware for a job. Use the result in a `with` at once."""
    return _entered(hooks, message) if hooks else _NO_MIDDLEWARE


async def ask_observed(
    middleware: Sequence[Hooks], ask: Ask, operation: str, body: Mapping[str, Any]
) -> dict[str, Any]:
    """Makes a request that enqueues messages, inside the middleware. It may call `ask` twice.

    The middleware sees a response without `ok` as an error, although the caller gets that response.
    """
    place = _MESSAGES.get(operation)
    messages = [body] if place is None else body[place]
    send = Send(tuple(each.get("queue") or body["queue"] for each in messages))
    with _entered([each.around_send for each in middleware], send) as entered:
        if headers := _valid(send.headers):
            traced = [{**each, _ADDED: headers} for each in messages]
            answer = await _ask_either(ask, operation, traced[0] if place is None else {**body, place: traced}, body)
        else:
            answer = await ask(operation, body)
        if answer.get("ok"):
            send.ids.extend(map(str, [answer["msg_id"]] if place is None else answer.get("msg_ids", ())))
        else:
            # `Calls.ask_until_answered` returns an empty response if the client closes.
            error = error_of(answer) if answer else OutcomeUnknown(_CLOSED, reason="outcome_unknown")
            entered.pop_all().__exit__(type(error), error, None)
        return answer


def _valid(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the headers that can be sent, and logs the others."""
    valid = {}
    for name, value in headers.items():
        try:
            check_parts(header := {text(name, "headers"): value})
            encode(header)
        except Exception:
            logger.exception("the header %r of a middleware is invalid, and is not sent", name)
        else:
            valid[name] = value
    return valid


async def _ask_either(
    ask: Ask, operation: str, traced: Mapping[str, Any], plain: Mapping[str, Any]
) -> dict[str, Any]:
    """Sends the plain request if the added headers are invalid or too large."""
    try:
        return await ask(operation, traced)
    except Refused as error:
        if error.reason not in ("bad_request", "too_large"):
            raise
        detail = error.detail
    answer = await ask(operation, plain)
    logger.warning("`%s` was sent without the headers of the middleware: %s", operation, detail)
    return answer


def _entered(hooks: Iterable[Hook], subject: object) -> ExitStack:
    with ExitStack() as stack:
        for hook in hooks:
            check = AwaitCheck()
            try:
                manager = hook(subject)
                manager.__enter__()
            except Exception:
                logger.exception("the middleware %r failed at its start, and is skipped", hook)
            else:
                stack.push(partial(_exit, hook, manager))
            finally:
                _log_dropped(hook, check)
        return stack.pop_all()


def _exit(hook: object, manager: AbstractContextManager[object], *details: Any) -> None:
    """Ignores the result of `__exit__`, because a swallowed error would acknowledge a failed job."""
    check = AwaitCheck()
    try:
        manager.__exit__(*details)
    except Exception as error:
        if error is not details[1]:
            logger.exception("the middleware %r failed at its end", hook)
    finally:
        _log_dropped(hook, check)


def _log_dropped(hook: object, check: AwaitCheck) -> None:
    if dropped := check.end():
        logger.error("the middleware %r has failed, because it cannot await: %s", hook, dropped)
