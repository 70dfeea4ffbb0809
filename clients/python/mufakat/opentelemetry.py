"""Traces sends and jobs with OpenTelemetry. It needs the extra `opentelemetry`::

    from mufakat.opentelemetry import Tracing

    mk = mufakat.connect(addresses, middleware=[Tracing()])

The spans follow the semantic conventions for messaging.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from opentelemetry import context, propagate, trace
from opentelemetry.trace import Link, Span, SpanKind, StatusCode, TracerProvider

from .messages import Message
from .middleware import Middleware, Send

#: The name of the job's trace in `Message.notes`.
_NOTE = "mufakat.trace"


class Tracing(Middleware):
    """Records a span for each send, and a span for each job as its child.

    The message's headers carry the trace and the baggage, in the format of the global propagator.

    Args:
        tracer_provider: by default, the global one. It may be set later.
    """

    def __init__(self, tracer_provider: TracerProvider | None = None) -> None:
        self._tracer = trace.get_tracer("mufakat", tracer_provider=tracer_provider)

    @contextmanager
    def around_send(self, send: Send, /) -> Iterator[None]:
        is_batch = len(send.queues) > 1
        attributes = {"messaging.batch.message_count": len(send.queues)} if is_batch else {}
        queue = send.queues[0] if len(set(send.queues)) == 1 else None
        with self._span("send", SpanKind.PRODUCER, queue, attributes, []) as span:
            propagate.inject(send.headers)
            try:
                yield
            except BaseException as error:
                # A cancelled send has not succeeded either.
                _record_failure(span, error, str(error))
                raise
            if send.ids and not is_batch:
                span.set_attribute("messaging.message.id", send.ids[0])

    @contextmanager
    def around_job(self, message: Message[Any], /) -> Iterator[None]:
        attributes: dict[str, Any] = {"messaging.message.id": message.id, "mufakat.delivery": message.delivery}
        if message.group is not None:
            attributes["mufakat.group"] = message.group
        # A header may have any JSON value, but a propagator expects text.
        carrier = {name: value for name, value in message.headers.items() if isinstance(value, str)}
        # Start from an empty context. Otherwise all untraced messages would join a span that encloses `run`.
        sender = propagate.extract(carrier, context.Context())
        related = (trace.get_current_span(each).get_span_context() for each in (sender, None))
        links = [Link(each) for each in related if each.is_valid]
        token = context.attach(sender)
        try:
            with self._span("process", SpanKind.CONSUMER, message.queue, attributes, links) as span:
                message.notes[_NOTE] = carrier = {}
                propagate.inject(carrier)
                try:
                    yield
                finally:
                    _record_outcome(span, message)
        finally:
            context.detach(token)

    @contextmanager
    def around_call(self, message: Message[Any], /) -> Iterator[None]:
        # A task or a thread already has the job's span. A child process continues the trace from its id.
        if trace.get_current_span().get_span_context().is_valid:
            yield
            return
        token = context.attach(propagate.extract(message.notes.get(_NOTE, {})))
        try:
            yield
        finally:
            context.detach(token)

    def __getstate__(self) -> dict[str, Any]:
        """A child process needs no tracer, and `pickle` cannot copy one."""
        return {name: value for name, value in vars(self).items() if name != "_tracer"}

    def _span(
        self, operation: str, kind: SpanKind, queue: str | None, attributes: dict[str, Any], links: list[Link]
    ) -> AbstractContextManager[Span]:
        common = {
            "messaging.system.name": "mufakat",
            # Backends that follow an earlier version of the conventions know only this name.
            "messaging.system": "mufakat",
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
        }
        if queue is not None:
            common["messaging.destination.name"] = queue
        # Not every exception is a failure, as `Snooze` shows.
        return self._tracer.start_as_current_span(
            operation if queue is None else f"{operation} {queue}",
            kind=kind,
            attributes=common | attributes,
            links=links,
            record_exception=False,
            set_status_on_exception=False,
        )


def _record_outcome(span: Span, message: Message[Any]) -> None:
    outcome = message.outcome
    assert outcome is not None, "the function has ended"
    span.set_attribute("mufakat.outcome", outcome.kind)
    if outcome.kind in ("failed", "rejected"):
        _record_failure(span, outcome.error, outcome.reason)


def _record_failure(span: Span, error: BaseException | None, description: str | None) -> None:
    """`error` is None if the job has settled its message itself."""
    span.set_status(StatusCode.ERROR, description)
    if error is None:
        span.set_attribute("error.type", "_OTHER")
    else:
        kind = type(error)
        span.set_attribute("error.type", f"{kind.__module__}.{kind.__qualname__}".removeprefix("builtins."))
        span.record_exception(error)
