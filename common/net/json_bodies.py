"""Provides helpers for HTTP handlers that decode a request into a struct and build JSON responses.

Every request uses this module, so valid requests do the minimum of work. A helpful error message is built only
after a request is rejected. Code rejects a request by raising `ApiError`, never by returning a response.
"""

import select
from collections.abc import Callable, Mapping
from functools import cache
from math import isfinite
from typing import Any
from urllib.parse import parse_qsl

import msgspec
from aiohttp import hdrs, web
from aiohttp.web_protocol import RequestHandler
from msgspec.inspect import CollectionType, Metadata, type_info
from multidict import istr

from ..api_error import ApiError, bad_request
from ..json import LEVELS_MAX, check_levels, encode
from ..loop_budget import SHORT_BODY_BYTES_MAX, LoopBudget
from .parse_errors import describe_decode_error

QUERY_PARAMETERS_MAX = 32

#: Includes the charset, because Windows PowerShell 5 otherwise reads JSON as Latin-1.
JSON_CONTENT_TYPE = "application/json; charset=utf-8"

#: Ends each response, so that the shell prompt starts on a new line after curl.
JSON_END = b"\n"

#: The poll(2) flag for a connection that the other side has closed, or 0 if the platform has no such flag.
_HUNG_UP = getattr(select, "POLLRDHUP", 0)

_CONTENT_TYPE = istr(hdrs.CONTENT_TYPE)
#: Without `no-store`, an HTTP cache may store the response to a GET.
_JSON_HEADERS: dict[str, str] = {_CONTENT_TYPE: JSON_CONTENT_TYPE, hdrs.CACHE_CONTROL: "no-store"}

#: Windows tools write these bytes at the start of a UTF-8 file.
BYTE_ORDER_MARK = b"\xef\xbb\xbf"

#: Cache of valid `Content-Type` values. Its size is limited, because clients control the values.
_json_spellings = {"application/json", JSON_CONTENT_TYPE}
_JSON_SPELLINGS_MAX = 64


def json_response(value: Any, status: int = 200, headers: Mapping[str, str] | None = None) -> web.Response:
    """Returns `value` as a JSON response. `msgspec.Raw` values are copied unchanged and must be valid JSON."""
    all_headers = {**_JSON_HEADERS, **headers} if headers else _JSON_HEADERS
    return web.Response(body=encode(value) + JSON_END, status=status, headers=all_headers)


def error_response(error: ApiError) -> web.Response:
    return json_response(error.body, error.status, error.headers)


def encoded_response(body: bytes) -> web.Response:
    """Returns a 200 response for JSON that is already encoded."""
    return web.Response(body=body + JSON_END, headers=_JSON_HEADERS)


async def read_body[Body: msgspec.Struct](request: web.Request, kind: type[Body], budget: LoopBudget) -> Body:
    """Reads the JSON body and decodes it as the struct `kind`. Decoding a large body may be delayed, because `budget`
    limits the bytes decoded per event loop iteration.

    An empty body counts as `{}`, and a byte order mark is ignored. Even `msgspec.Raw` fields are validated.

    Raises:
        ApiError: 400 if a field is invalid or the URL has a query; 413 if too large; 415 if the type is not JSON.
    """
    check_no_query(request)
    body = await request.read()
    if len(body) > SHORT_BODY_BYTES_MAX:
        await budget.wait(len(body))
    return body_as(kind, body, request.headers)


def check_no_query(request: web.Request) -> None:
    query = request.rel_url.raw_query_string
    if query and (pairs := _query_pairs(query)):
        raise bad_request(f"The parameter `{pairs[0][0][:60]}` is in the URL; send it in the JSON body instead.")


def body_as[Body: msgspec.Struct](kind: type[Body], body: bytes, headers: Mapping[str, str]) -> Body:
    """Like `read_body`, for a body that was already received."""
    if not body:
        return _empty(kind)
    content_type = headers.get(_CONTENT_TYPE)
    if content_type not in _json_spellings:
        check_content_type(content_type)
    if body.startswith(BYTE_ORDER_MARK):
        body = body.removeprefix(BYTE_ORDER_MARK)
        if not body.strip():
            return _empty(kind)
    return decode_body(body, kind)


def decode_body[Body: msgspec.Struct](body: bytes, kind: type[Body]) -> Body:
    """Decodes JSON as the struct `kind`.

    Raises:
        ApiError: 400, with a message that names the field.
    """
    try:
        if not body.isascii():
            # Validate UTF-8 here, because msgspec does not check the parts that it skips or returns as Raw.
            body.decode()
        if len(body) > LEVELS_MAX:
            check_levels(body)
        read: Body = _decoder(kind).decode(body)
        return read
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise bad_request(describe_decode_error(error, kind, text=body)) from error


def read_query[Body: msgspec.Struct](request: web.Request, kind: type[Body]) -> Body:
    """Decodes the query parameters of the request. See `query_as`."""
    return query_as(kind, request.rel_url.raw_query_string)


def query_as[Body: msgspec.Struct](kind: type[Body], query: str) -> Body:
    """Decodes a query string as the struct `kind`, whose fields are strings, numbers, booleans or lists of them.
    The parameter for a list field may be repeated.

    Raises:
        ApiError: 400 if a parameter is unknown, repeated, missing, null, of the wrong type, or not UTF-8.
    """
    values: dict[str, Any] = {}
    for name, value in _query_pairs(query) if query else ():
        if name in _lists_in(kind):
            values.setdefault(name, []).append(value)
            continue
        if name in values:
            raise bad_request(f"The parameter `{name[:60]}` is given twice; give it once.")
        values[name] = value
    try:
        result = msgspec.convert(values, kind, strict=False)
    except msgspec.ValidationError as error:
        raise bad_request(describe_decode_error(error, kind, noun="parameter", whole="query")) from error
    for name in kind.__struct_fields__ if values else ():
        value = getattr(result, name)
        if type(value) is float and not isfinite(value):
            raise bad_request(f"The parameter `{name}` must be a finite number.")
        if value is None and name in values:
            raise bad_request(f"The parameter `{name}` cannot be null; leave it out instead.")
    return result


@cache
def _lists_in(kind: type[msgspec.Struct]) -> frozenset[str]:
    found = set()
    for field in msgspec.structs.fields(kind):
        shown = type_info(field.type)
        if isinstance(shown.type if isinstance(shown, Metadata) else shown, CollectionType):
            found.add(field.encode_name)
    return frozenset(found)


def is_hung_up(connection: Any) -> bool:
    """Asks the kernel whether the other side has closed the socket. Costs one or two system calls.
    Always returns False on a platform without POLLRDHUP."""
    if not _HUNG_UP:
        return False
    poll = select.poll()
    poll.register(connection.fileno(), _HUNG_UP)
    return bool(poll.poll(0))


def has_hung_up(client: web.BaseRequest | RequestHandler, ask: Callable[[Any], bool] = is_hung_up) -> bool:
    """Returns whether the client has disconnected, even if the event loop has not noticed it yet.

    Call this before sending a response that must not be lost. Simulation tests pass their own check as `ask`.
    """
    transport = client.transport
    if transport is None or transport.is_closing():
        return True
    connection = transport.get_extra_info("socket")
    return connection is not None and ask(connection)


@cache
def _decoder[Body: msgspec.Struct](kind: type[Body]) -> msgspec.json.Decoder[Body]:
    return msgspec.json.Decoder(kind)


def _empty[Body: msgspec.Struct](kind: type[Body]) -> Body:
    try:
        read: Body = _decoder(kind).decode(b"{}")
        return read
    except msgspec.ValidationError as error:
        raise bad_request(f"The body is empty; send a JSON object. {describe_decode_error(error, kind)}") from error


def check_content_type(content_type: str | None) -> None:
    if content_type is None or content_type.partition(";")[0].strip().lower() != "application/json":
        named = f"not {content_type[:60]}" if content_type else "but the request has no content type"
        raise ApiError(
            415,
            "unsupported_media_type",
            f"The body must be JSON, {named}; send the header `Content-Type: application/json`.",
        )
    if len(_json_spellings) < _JSON_SPELLINGS_MAX:
        _json_spellings.add(content_type)


def _query_pairs(query: str) -> list[tuple[str, str]]:
    """Returns the decoded (name, value) pairs of a non-empty query string."""
    if query.count("&") >= QUERY_PARAMETERS_MAX:
        raise bad_request(f"The query has over {QUERY_PARAMETERS_MAX} parameters; give fewer.")
    try:
        # Encode only to validate. Invalid UTF-8 bytes arrive as lone surrogates, which raise an error here.
        query.encode()
        return parse_qsl(query, keep_blank_values=True, errors="strict")
    except UnicodeError as error:
        raise bad_request("The query is not valid UTF-8; encode it as UTF-8 before %-escaping it.") from error
