"""Encodes and decodes the frames of the WebSocket stream. A client sends lists of `[id, operation, body, options]`,
and the node sends lists of `[id, status, body]`.

    -> [[1, "lock.acquire", {"key": "A", "client_id": "c"}],
        [2, "queue.enq", {"value": 1}, {"idempotency_key": "k"}]]
    <- [[2, 200, {"ok": true, "msg_id": "17"}], [1, 200, {"ok": true, "token": 9}]]

This module knows no specific operations. A request body stays raw JSON until its operation is known.
"""

from struct import pack
from typing import Annotated, Any

import msgspec
from aiohttp import hdrs
from msgspec import Meta, Raw, Struct

from mufakat_server.common.api_error import ApiError, bad_request
from mufakat_server.common.json import encode
from mufakat_server.common.net.parse_errors import describe_decode_error
from mufakat_server.services.base.api.call import CREDIT_MAX, TIMEOUT_DIGITS_MAX

#: The id of responses that belong to no request: the node's first message, and errors about a whole frame.
SOCKET_ID = 0
#: The largest request id. Larger integers are not exact in languages that have only floats (JavaScript).
ID_MAX = 2**53 - 1

#: The status of a pushed event, such as a message for a consumer. More responses with the same id follow.
EVENT_STATUS = 100

Credit = Annotated[int, Meta(ge=0, le=CREDIT_MAX)]


class Options(Struct, forbid_unknown_fields=True):
    """Request options, which correspond to headers in HTTP."""

    idempotency_key: str | None = None
    #: Flow control: the number of events that the node may send. The client grants more with the operation `$credit`.
    credit: Credit = 0
    #: The time that the client waits for the final response.
    timeout_ms: Annotated[int, Meta(ge=0, le=10**TIMEOUT_DIGITS_MAX - 1)] = 0


class StreamRequest(Struct, array_like=True, forbid_unknown_fields=True):
    id: Annotated[int, Meta(ge=1, le=ID_MAX)]
    operation: str
    body: Raw = Raw(b"{}")
    options: Options = msgspec.field(default_factory=Options)


_decode = msgspec.json.Decoder(list[StreamRequest]).decode
_decode_one = msgspec.json.Decoder(tuple[StreamRequest]).decode


def requests_in(frame: bytes) -> list[StreamRequest]:
    """Returns the requests in a frame. Their bodies are valid JSON and valid UTF-8.

    Raises:
        ApiError: 400 if the frame is not a list of requests.
    """
    try:
        if not frame.isascii():
            # Validate UTF-8 here, because msgspec does not check the parts that it skips or returns as `Raw`.
            frame.decode()
        return _decode(frame)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        problem = describe_decode_error(error, StreamRequest, text=frame, whole="frame")
        raise bad_request(f"{problem} A frame is a list of requests `[id, operation, body, options]`.") from error


def only_request_in(frame: bytes) -> StreamRequest | None:
    """Returns the request of a frame, or None if the frame is not a list of exactly one request."""
    try:
        return _decode_one(frame)[0]
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None


def encode_response(id: int, status: int, body: Any) -> bytes:
    return encode((id, status, body))


def encode_error(id: int, error: ApiError) -> bytes:
    """Encodes an error response. The `Retry-After` header becomes the field `retry_after_s`."""
    after = error.headers.get(hdrs.RETRY_AFTER)
    return encode((id, error.status, error.body if after is None else {**error.body, "retry_after_s": int(after)}))


def frame_of(answers: list[bytes]) -> bytes:
    return b"[%b]" % b",".join(answers)


def fragment_of(data: bytes, *, is_first: bool, is_last: bool) -> bytes:
    """Returns one fragment of a text message (RFC 6455, section 5.4). aiohttp can send only whole messages."""
    first, size = is_last << 7 | is_first, len(data)
    if size < 126:
        return pack("!BB", first, size) + data
    return (pack("!BBH", first, 126, size) if size < 1 << 16 else pack("!BBQ", first, 127, size)) + data
