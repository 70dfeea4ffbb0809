"""Types and helpers for both kinds of node connections ("links").

`websocket.WebSocketLink` sends all requests over one WebSocket. `http.HttpLink` is the plain HTTP fallback.
"""

import asyncio
import json
import os
import socket
import ssl
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from typing import Any, NamedTuple, cast

import msgspec

#: Timeout for connecting. For a WebSocket, it includes the greeting, in which the node describes itself.
CONNECT_SECONDS = 2.0
#: Over plain HTTP, a node counts as lost if it passes no health check for this time after the `wait` of a request.
ANSWER_SECONDS = 3.0
#: The largest timeout that a node accepts.
TIMEOUT_MS_MAX = 10**15 - 1
#: A sick node adds this header to its responses with status 200, and this comment to its server-sent events.
SICK_HEADER, SICK_COMMENT = "Mufakat-Sick", "sick"
#: The operations that keep a lock, a message or a fill lease from expiring.
RENEWALS = frozenset({"lock.renew", "lock.renew_many", "queue.extend", "cache.renew"})

#: These errors of an open connection mean that it is lost. `OSError` includes TLS errors and the kernel's ETIMEDOUT.
CONNECTION_ERRORS = (OSError, RuntimeError)
#: These errors mean that a response is unreadable. Its connection then counts as lost.
DECODING_ERRORS = (ValueError, RecursionError, msgspec.DecodeError)

#: The fix for each of OpenSSL's X509_V_ERR codes that another CA file would not solve.
_CERTIFICATE_ADVICE = {
    9: "check the clock of this host",
    10: "renew the node's certificate, or replace its CA if that has expired",
    **dict.fromkeys((62, 64), "use a name that is in the certificate, or add this one to it"),
}

#: Callback that undoes a request after its caller was cancelled. It receives the response body, or None if the
#: response will never arrive.
Undo = Callable[[Mapping[str, Any] | None], None]

#: Parses a JSON number that has a decimal point or an exponent.
ParseFloat = Callable[[str], Any]

#: Called when a connection is lost. The node may soon requeue the messages that it delivered on this connection. To
#: keep them, the client must quickly extend their visibility timeout through another connection.
OnLost = Callable[[], None]

#: Called when a node reports that it has become sick, or has recovered.
OnHealth = Callable[[], None]

#: Called with an event that arrives after `Events.close`.
OnLate = Callable[[dict[str, Any]], None]


class Answer(NamedTuple):
    """A response, with an HTTP status code."""

    status: int
    body: dict[str, Any]


class Health(NamedTuple):
    node: str | None
    groups: frozenset[str]
    cluster: str | None
    is_sick: bool = False


class NodeLost(Exception):
    """The node did not respond. The request may have been executed, or may still be executed."""


class Unreachable(Exception):
    """The node could not be reached, so the request was not sent."""

    @property
    def is_about_tls(self) -> bool:
        """True if the node is running, but the TLS handshake failed."""
        return isinstance(self.__cause__, ssl.SSLError)


class Ended(Exception):
    """The node has ended a subscription with this response."""

    def __init__(self, answer: Answer) -> None:
        super().__init__(answer)
        self.answer = answer


class Events:
    """The event buffer of one subscription. A node sends only as many events as the client has given credit for."""

    def __init__(self, operation: str, on_late: OnLate) -> None:
        self.operation = operation
        #: True after `move`. The end of the subscription is then no failure.
        self.is_moving: bool = False
        #: True while it is certain that the node has not accepted the subscription yet.
        self.is_unanswered: bool = False
        self._on_late = on_late
        self._buffer: deque[dict[str, Any]] = deque()
        self._end: Exception | None = None
        self._is_closed = False
        self._waiting: asyncio.Future[None] | None = None

    async def next(self) -> dict[str, Any]:
        """Waits for the next event. Raises `NodeLost`, or `Ended` if the node has ended the subscription."""
        while not self._buffer:
            if self._end is not None:
                raise self._end
            self._waiting = asyncio.get_running_loop().create_future()
            await self._waiting
        return self._buffer.popleft()

    def drain(self) -> list[dict[str, Any]]:
        events = list(self._buffer)
        self._buffer.clear()
        return events

    def allow(self, count: int) -> None:
        """Grants credit for `count` more events."""
        raise NotImplementedError

    def move(self) -> None:
        """Ends the subscription, so that it can continue elsewhere. `next` first returns the remaining events."""
        self.is_moving = True

    def close(self) -> list[dict[str, Any]]:
        """Ends the subscription and returns the buffered events."""
        self._is_closed = True
        return self.drain()

    def on_event(self, event: dict[str, Any]) -> None:
        if self._is_closed:
            self._on_late(event)
            return
        self._buffer.append(event)
        self._wake()

    def on_end(self, end: Exception) -> None:
        self._end = end
        self._wake()

    def _wake(self) -> None:
        if self._waiting is not None and not self._waiting.done():
            self._waiting.set_result(None)


def timeout_ms(seconds: float) -> int:
    """Converts a timeout to the value that is sent to the node."""
    ms = 1000 * seconds
    return 0 if ms <= 0 else round(ms) if ms < TIMEOUT_MS_MAX else TIMEOUT_MS_MAX


def call_undo(undo: Undo | None, answer: asyncio.Future[Answer]) -> None:
    """Passes the response of a cancelled call to `undo`. Marks an exception as retrieved, so asyncio logs nothing."""
    is_known = not answer.cancelled() and answer.exception() is None
    if undo is not None:
        undo(answer.result().body if is_known else None)


def why(error: Exception) -> str:
    """Returns a readable reason for a connection error, preferably the operating system's text."""
    # aiohttp's errors have these attributes if no connection was made.
    cause = getattr(error, "certificate_error", None) or getattr(error, "os_error", None)
    return (str(error) or "timed out") if cause is None else why_not_connected(cause)


def why_not_connected(cause: OSError) -> str:
    if problem := tls_problem(cause):
        return problem
    if isinstance(cause, ConnectionRefusedError):
        return "Connection refused"
    # `os.strerror` does not know the codes of SSL, DNS and Windows. Python maps most Windows codes to EINVAL.
    windows_code = getattr(cause, "winerror", None)
    has_words = isinstance(cause, ssl.SSLError | socket.gaierror) or windows_code or not cause.errno
    return str(cause.strerror or cause) if has_words else os.strerror(cause.errno or 0)


def tls_problem(error: BaseException) -> str:
    """Returns the cause and the fix if a certificate or the scheme is wrong, and otherwise an empty string."""
    if isinstance(error, ssl.SSLCertVerificationError):
        advice = _CERTIFICATE_ADVICE.get(error.verify_code, "set MUFAKAT_TLS_CA to a file with its CA")
        return f"its certificate is not trusted: {error.verify_message.rstrip('.')}; {advice}"
    if isinstance(error, ssl.SSLError) and error.reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        return "it does not use TLS; use http://"
    return ""


# Decoding responses

#: Request id, status and body of each response in a WebSocket frame.
Frame = list[tuple[int, int, dict[str, Any]]]

_parts = msgspec.json.Decoder(list[tuple[int, int, msgspec.Raw]]).decode


class Reader:
    """Decodes JSON that may contain numbers of any size.

    Nodes accept numbers that are too large for msgspec. One such number must not make a whole response unreadable,
    so the `json` module is the fallback. It turns `1e999` into infinity. An integer beyond Python's limit of 4,300
    digits becomes a `Decimal`.

    Args:
        parse_float: parses numbers that have a decimal point or an exponent. The default is `float`.
    """

    def __init__(self, parse_float: ParseFloat | None) -> None:
        self._parse_float = parse_float
        self._frame = msgspec.json.Decoder(Frame, float_hook=parse_float).decode
        self._body = msgspec.json.Decoder(dict[str, Any], float_hook=parse_float).decode

    def frame(self, text: bytes | bytearray | str) -> Frame:
        """Decodes a WebSocket frame. Raises `ValueError` or `msgspec.DecodeError` if it is malformed."""
        try:
            return self._frame(text)
        except msgspec.ValidationError:
            return [(number, status, self.body(bytes(body))) for number, status, body in _parts(text)]

    def body(self, text: bytes | str) -> dict[str, Any]:
        """Decodes a response body. Raises `ValueError` or `msgspec.DecodeError` if it is not a JSON object."""
        try:
            return self._body(text)
        except msgspec.ValidationError:
            body = json.loads(text, parse_float=self._parse_float, parse_int=_whole)
            if not isinstance(body, dict):
                raise
            return body


def _whole(text: str) -> int | Decimal:
    try:
        return int(text)
    except ValueError:
        return Decimal(text)


def deliveries_in(answer: Mapping[str, Any]) -> Sequence[Mapping[str, Any]]:
    """Returns the messages in a `queue.deq` response. A single-message response has no `messages` list."""
    if "messages" in answer:
        return cast(Sequence[Mapping[str, Any]], answer["messages"])
    return (answer,) if answer.get("msg_id") is not None else ()
