"""What the stream carries: a list of requests in each frame one way, a list of answers the other.

    -> [[1, "lock.acquire", {"key": "A", "client_id": "c"}], [2, "queue.enq", {"value": 1}, {"idempotency_key": "k"}]]
    <- [[2, 200, {"ok": true, "msg_id": "17"}], [1, 200, {"ok": true, "token": 9}]]

The rule of the file: it knows no operation. A request's body stays as it came until its operation reads it.
"""

from typing import Annotated, Any

import msgspec
from aiohttp import hdrs
from msgspec import Meta, Raw, Struct

from mufakat_server.common.api_error import ApiError, bad_request
from mufakat_server.common.json import encode
from mufakat_server.common.parse_errors import refusal_of
from mufakat_server.services.api.call import CREDIT_MAX

#: The answer that is about the socket itself: its first frame, and what is wrong with a frame as a whole.
SOCKET_ID = 0
#: Every language has this number, also those that know fractions alone (JavaScript).
ID_MAX = 2**53 - 1

#: One event of an operation that goes on; more answers come under this id.
GOES_ON = 100

Credit = Annotated[int, Meta(ge=0, le=CREDIT_MAX)]


class Options(Struct, forbid_unknown_fields=True):
    """What HTTP says in headers."""

    idempotency_key: str | None = None
    #: How many events may come before `$credit` lets more come.
    credit: Credit = 0


class Asked(Struct, array_like=True, forbid_unknown_fields=True):
    """One request."""

    id: Annotated[int, Meta(ge=1, le=ID_MAX)]
    operation: str
    body: Raw = Raw(b"{}")
    options: Options = msgspec.field(default_factory=Options)


_decode = msgspec.json.Decoder(list[Asked]).decode


def requests_in(frame: bytes) -> list[Asked]:
    """The requests of a frame, whose bodies are valid JSON in valid UTF-8.

    Raises:
        ApiError: 400, it is no list of requests.
    """
    try:
        if not frame.isascii():
            # msgspec checks the text that it decodes, but not what it skips or hands out as Raw.
            frame.decode()
        return _decode(frame)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        problem = refusal_of(error, Asked, text=frame, whole="frame")
        raise bad_request(f"{problem} A frame is a list of requests `[id, operation, body, options]`.") from error


def answer_to(id: int, status: int, body: Any) -> bytes:
    """One answer, encoded."""
    return encode((id, status, body))


def refusal_to(id: int, error: ApiError) -> bytes:
    """A refusal, encoded. When to come again, HTTP says in a header."""
    after = error.headers.get(hdrs.RETRY_AFTER)
    return encode((id, error.status, error.body if after is None else {**error.body, "retry_after_s": int(after)}))


def frame_of(answers: list[bytes]) -> bytes:
    return b"[%b]" % b",".join(answers)
