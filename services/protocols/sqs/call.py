"""The context of an SQS request, which is passed to its operation."""

import re
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any, ClassVar

from aiohttp import web
from multidict import istr

from mufakat_server.common.settings.tokens import Token
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.command import Command, ResultT
from mufakat_server.services.base.replicated.replica import Replica
from mufakat_server.services.protocols.http.routes import HttpCall
from mufakat_server.services.queue import GROUP

from .errors import SqsError

if TYPE_CHECKING:
    # Ruff does not see the quoted name in the base class of `SqsCall`.
    from mufakat_server.services.queue.replicated.machine import QueueMachine  # noqa: F401

#: SDKs send the same invocation id with each retry of a call. The PHP SDK uses another header name.
_INVOCATION, _INVOCATION_OF_PHP = istr("amz-sdk-invocation-id"), istr("aws-sdk-invocation-id")
#: A proxy that resends requests adds this header. It prevents duplicates if the client sends no invocation id.
_KEY_OF_PROXY = istr("Idempotency-Key")
#: The seconds since the request reached nginx. With this header, a long poll is split into short *slices*: the node
#: responds after each slice, and nginx resends the request. This lets nginx detect a frozen node.
_WAITED = istr("Mufakat-Waited")
_SECONDS = re.compile(r"[0-9]{1,9}(\.[0-9]{1,9})?")
#: X-Ray and OpenTelemetry send the trace context in this header.
_TRACE = istr("X-Amzn-Trace-Id")
_TRACE_TEXT = re.compile(r"[ -~]+")
#: The scheme with which the client reached a proxy. With several proxies, the first value counts.
_SCHEME = istr("X-Forwarded-Proto")


class SqsCall(HttpCall["QueueMachine"]):
    """An SQS request. The SDK's invocation id is the idempotency key, so a retry does not enqueue a message twice."""

    __slots__ = ("fingerprinted", "is_unfinished", "key", "origin")

    protocol: ClassVar[str] = "sqs"

    def __init__(self, context: NodeContext, request: web.Request, token: Token | None) -> None:
        headers = request.headers
        super().__init__(context, GROUP, request.method, headers, request.protocol, "public")
        self.token = token
        #: The idempotency key. An operation may replace it or set it to None.
        self.key = headers.get(_INVOCATION) or headers.get(_INVOCATION_OF_PHP) or headers.get(_KEY_OF_PROXY)
        #: If set, a retry is matched by this command, not by the executed one. Its other parameters may then differ.
        self.fingerprinted: Command | None = None
        #: True if a slice has ended but the long poll has not, so nginx must send the request again.
        self.is_unfinished = False
        scheme = "https" if headers.get(_SCHEME, "").startswith("https") else request.scheme
        #: The address at which the client reached this node or its TLS proxy.
        self.origin = f"{scheme}://{request.host}"

    @property
    def given_key(self) -> str | None:
        return self.key

    def replicate_at(
        self, node: Replica, command: Command[ResultT], asked: Command | None = None, *, step: int = 0
    ) -> Coroutine[Any, Any, ResultT]:
        return super().replicate_at(node, command, self.fingerprinted or asked, step=step)

    @property
    def now_s(self) -> int:
        """The Unix time in whole seconds."""
        return self.context.host_state.wall_clock.now_us() // 1_000_000

    @property
    def trace_header(self) -> str | None:
        """The trace context of the request. None if the header is missing or is not printable ASCII."""
        text = self._headers.get(_TRACE)
        return text if text is not None and _TRACE_TEXT.fullmatch(text) else None

    def waited_s(self) -> float | None:
        """Returns how long the request has waited at nginx, or None if it has no `Mufakat-Waited` header."""
        text = self._headers.get(_WAITED)
        if text is None:
            return None
        if not _SECONDS.fullmatch(text):
            raise SqsError("InvalidParameterValue", f"The header {_WAITED} must be a number of seconds, such as 2.5.")
        return float(text)
