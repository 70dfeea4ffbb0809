"""Tests request parsing and error responses (common/net/json_bodies.py, common/net/middleware.py) through a real
server."""

import asyncio
import json
import socket
from datetime import datetime
from typing import Annotated, Literal
from unittest.mock import AsyncMock

import msgspec
import pytest
from aiohttp import ClientConnectionError, web
from prometheus_client import generate_latest
from structlog.testing import capture_logs
from yarl import URL

from mufakat_server.common import names
from mufakat_server.common.api_error import ApiError
from mufakat_server.common.loop_budget import BODY_BUDGET_BYTES, LoopBudget
from mufakat_server.common.names import check_name, check_spelling
from mufakat_server.common.net.json_bodies import has_hung_up, json_response, read_body, read_query
from mufakat_server.common.net.middleware import request_middleware, shown_path
from mufakat_server.common.telemetry.logs import SparseLog
from mufakat_server.common.telemetry.metrics import Metrics
from tests.helpers import eventually, serving
from tests.tiers import needs_pollrdhup

BODY_BYTES_MAX = 1_310_720


class Part(msgspec.Struct, forbid_unknown_fields=True):
    key: str
    mode: Literal["X", "S"] = "X"


class Thing(msgspec.Struct, forbid_unknown_fields=True):
    key: str
    ttl: Annotated[float, msgspec.Meta(gt=0, le=3600)] | None = None
    count: Annotated[int, msgspec.Meta(ge=1, le=100)] = 1
    #: Error messages must also work for fields that are annotated with a description.
    mode: Annotated[Literal["X", "S"], msgspec.Meta(description="of both")] = "X"
    value: msgspec.Raw = msgspec.Raw(b"null")
    parts: Annotated[list[Part], msgspec.Meta(max_length=2, description="some")] = []
    at: datetime | None = None


class Options(msgspec.Struct, forbid_unknown_fields=True):
    wait: float = 0.0


class Query(msgspec.Struct, forbid_unknown_fields=True):
    key: str
    limit: Annotated[int, msgspec.Meta(ge=1, le=100)] = 10
    wait: float = 0.0
    since: int | None = None
    tag: Annotated[list[str], msgspec.Meta(max_length=2)] = []


class LowerLayerError(Exception):
    pass


async def post_thing(request):
    thing = await read_body(request, Thing, LoopBudget(BODY_BUDGET_BYTES))
    check_name(thing.key, "key")
    return json_response({"ok": True, "key": thing.key, "value": thing.value})


async def post_options(request):
    options = await read_body(request, Options, asyncio.Lock())
    return json_response({"ok": True, "wait": options.wait})


async def get_thing(request):
    query = read_query(request, Query)
    return json_response({"ok": True, "key": query.key, "limit": query.limit})


async def get_trouble(request):
    match request.match_info["kind"]:
        case "known":
            raise ApiError(429, "overloaded", "Later.", facts={"waiting": 3}, headers={"Retry-After": "1"})
        case "lower":
            raise LowerLayerError
        case "hung-up":
            request.transport.close()
            raise LowerLayerError
        case "unknown":
            raise ZeroDivisionError("a secret detail")
        case "left":
            request.transport.abort()
            await asyncio.Event().wait()
        case "redirect":
            raise web.HTTPFound("/thing")
        case "half":
            response = web.StreamResponse()
            await response.prepare(request)
            await response.write(b"half")
            raise ZeroDivisionError
    return json_response({"ok": True})


def refuse_strangers(request):
    if "X-Stranger" in request.headers:
        raise ApiError(403, "forbidden", "No strangers.")


def translate(error):
    return ApiError(504, "outcome_unknown", "Who knows.") if isinstance(error, LowerLayerError) else None


def make_app(metrics: Metrics | None = None) -> web.Application:
    middleware = request_middleware(
        metrics or Metrics(),
        guard=refuse_strangers,
        translate=translate,
        unknown_path=lambda request: ApiError(404, "no_such_route", f"There is no route {shown_path(request)}."),
    )
    app = web.Application(middlewares=[middleware], client_max_size=BODY_BYTES_MAX)
    app.router.add_post("/thing", post_thing)
    app.router.add_post("/options", post_options)
    app.router.add_get("/thing/read", get_thing)
    app.router.add_get("/trouble/{kind}", get_trouble)
    return app


@pytest.fixture
async def client():
    async with serving(make_app()) as client:
        yield client


JSON = {"Content-Type": "application/json"}


@pytest.mark.parametrize(
    ("body", "named"),
    [
        (b"key=a", "it looks like a form"),
        (b'{"key": "a",}', "trailing comma in object at byte 12; remove the comma after the last item."),
        (b'{"key": "a", "value": NaN}', "`NaN` is not JSON, which has no such number"),
        (b'{"key": "a", "ttl": -Infinity}', "`Infinity` is not JSON, which has no such number"),
        (b'{"key": "a", "value": True}', "at byte 22; `True` is not JSON, `true` is."),
        (b'{"key": None}', "`None` is not JSON, `null` is."),
        (b"{'key': 'a'}", "at byte 1; names and strings need double quotes."),
        (b"{key: 1}", "names and strings need double quotes."),
        ('{“key”: 1}'.encode(), "names and strings need double quotes."),
        (b'{"key": "None\n"}', "line breaks and tabs in a string are written as"),
        (b'{"key": "a\\d"}', "a backslash in a string is written as"),
        (b'{"key": 01}', "numbers are like 5"),
        (b'{"key": +1}', "numbers are like 5"),
        (b'// no\n{"key": "a"}', "JSON has no comments."),
        (b'{"key": "a"}{}', "send one value, and nothing after it."),
        (b'{"key": }', "a name or a value is missing before it."),
        (b"\x1f\x8b\x08\x00", "it is compressed"),
        ('{"key": "a"}'.encode("utf-16-be"), "UTF-16"),
        ('{"key": "a"}'.encode("utf-16"), "not valid UTF-8"),
        (b'{"key": "\xff"}', "not valid UTF-8"),
        (b'{"key": "a", "at": "tomorrow"}', "The field `at` must be a time such as `2026-12-21T08:00:00+01:00`."),
        (b'{"key": "a", "at": 5}', "The field `at` must be a time such as"),
        # Windows PowerShell 5.1 sends Latin-1, and has two formats for a time.
        ('{"key": "é"}'.encode("latin-1"), "in PowerShell, use `-ContentType 'application/json; charset=utf-8'`."),
        (rb'{"key": "a", "at": "\/Date(1797836400000)\/"}', "convert it with `.ToUniversalTime().ToString('o')`."),
        (rb'{"key": "a", "at": {"value": "\/Date(1797836400000)\/", "DisplayHint": 2}}', "not `/Date(...)/`"),
        # The node does not decode a raw value, but later returns it as JSON.
        (b'{"key": "a", "value": "\xff"}', "not valid UTF-8"),
        (b'{"key": "a", "value": {"\xc3(": 1}}', "not valid UTF-8"),
        (b'{"key": "a", "value": "\xed\xa0\x80"}', "not valid UTF-8"),
        (b" \n", "it is blank"),
        (b'\xef\xbb\xbf{"key": "a",}', "trailing comma in object at byte 12"),
        (b"\xef\xbb\xbf", "The body is empty; send a JSON object."),
        (b'{"key": "a"', "ends too early"),
        (b'{"key": "\\ud800"}', "surrogate"),
        (b'{"key": "a", "value": ' + b"[" * 100_000, "nested too deeply"),
        (b'{"key": "a", "value": ' + b'{"a":' * 900 + b"1" + b"}" * 901, "nested too deeply"),
        (b"[]", "The body must be an object, not a list."),
        (b"null", "The body must be an object, not null."),
        (b'{"key": 5}', "The field `key` must be a string in quotes, not a whole number."),
        (b'{"key": "a", "ttl": "5"}', "The field `ttl` must be a number or null, not a string."),
        (b'{"key": "a", "ttl": true}', "The field `ttl` must be a number or null, not true or false."),
        (b'{"key": "a", "ttl": 0}', "The field `ttl` must be above 0."),
        (b'{"key": "a", "ttl": 3601}', "The field `ttl` must be at most 3600."),
        (b'{"key": "a", "ttl": 1e999}', "The field `ttl` is a number out of range"),
        (b'{"key": "a", "count": 0}', "The field `count` must be at least 1."),
        (b'{"key": "a", "count": 1.5}', "The field `count` must be a whole number, not a decimal number."),
        (b'{"key": "a", "mode": "Z"}', "The field `mode` cannot be 'Z'; use `S`, `X`."),
        (b'{"ttl": 5}', "The field `key` is missing; add it."),
        (b"", "The body is empty; send a JSON object. The field `key` is missing; add it."),
        (b'{"key": "a", "tll": 5}', "There is no field `tll`; did you mean `ttl`?"),
        (b'{"key": "a", "colour": 5}', "valid names are `key`, `ttl`"),
        (b'{"key": "a", "parts": [{"key": "b"}, {"kye": "c"}]}', "no field `parts[1].kye`; did you mean `key`?"),
        (b'{"key": "a", "parts": [{}]}', "The field `parts[0].key` is missing"),
        (b'{"key": "a", "parts": [{"key": "b", "mode": 1}]}', "The field `parts[0].mode` must be a string"),
        (b'{"key": "a", "parts": [{"key": "b", "mode": "x"}]}', "cannot be 'x'; use `S`, `X`."),
        (b'{"key": "a", "parts": [{"key":"1"},{"key":"2"},{"key":"3"}]}', "`parts` must have at most 2 items."),
        (b'{"key": ""}', "The field `key` is empty"),
        (b'{"key": "' + b"a" * 10_240 + b'"}', "The field `key` has 10240 bytes"),
        (b'{"key": "' + "é".encode() * 129 + b'"}', "The field `key` has 258 bytes"),
        (b'{"key": "a\\u0000b"}', "The field `key` contains a control character"),
        (b'{"key": "\\ufeffa"}', "The field `key` contains an invisible byte order mark (U+FEFF)"),
        (b'{"key": "a", "' + b"x" * 5000 + b'": 1}', "There is no field `xxx"),
    ],
)  # fmt: skip
async def test_an_invalid_body_gets_an_error_that_names_the_field(client, body, named):
    """`detail` must be short and explain how to fix the request."""
    response = await client.post("/thing", data=body, headers=JSON)

    answer = await response.json()
    assert (response.status, answer["ok"], answer["reason"]) == (400, False, "bad_request")
    assert named in answer["detail"]
    assert len(answer["detail"]) < 400


@pytest.mark.parametrize(("outside", "status"), [(896, 200), (897, 400)])
async def test_the_nesting_limit_is_the_same_on_every_python_version(client, outside, status):
    """A client must be able to parse every stored value. Brackets in strings and sibling arrays add no depth."""
    inside = [["]", "[[", "\\", '\\"{', "", "a"], {"]": {}}, *[[]] * 1_000]
    value = "[" * outside + json.dumps(inside) + "]" * outside

    response = await client.post("/thing", data=f'{{"key": "a", "value": {value}}}', headers=JSON)

    assert response.status == status


@pytest.mark.parametrize(
    "value",
    [b"nul", b"01", b"1.", b"+1", b".5", b"[1,]", b"{1:2}", b"'a'", b'"\\x"', b'"\\u12"', b'"\n"', b"/**/1",
     b"NaN", b"-Infinity", b'"\\ud800"', b"[1 2]", b'{"a"}', b"\xef\xbb\xbf1"],
)  # fmt: skip
async def test_a_raw_value_must_be_valid_json(client, value):
    """`msgspec.Raw` fields are stored without decoding, so they must be validated on input."""
    response = await client.post("/thing", data=b'{"key": "a", "value": ' + value + b"}", headers=JSON)

    assert response.status == 400


@pytest.mark.parametrize("mark", [b"", b"\xef\xbb\xbf"], ids=["plain", "after a byte order mark"])
@pytest.mark.parametrize(
    "value", [b'{"b": [1, 2.5e3, null, true], "\xc3\xa9": "\\ud83d\\ude00"}', b"-0.0", b"1e400", b"9" * 100, b'""']
)
async def test_a_raw_value_is_returned_byte_for_byte(client, value, mark):
    """This includes numbers that do not fit into 64 bits. Windows tools often write a byte order mark."""
    response = await client.post("/thing", data=mark + b'{"key": "a", "value": ' + value + b"}", headers=JSON)

    assert (response.status, await response.read()) == (200, b'{"ok":true,"key":"a","value":%b}\n' % value)


@pytest.mark.parametrize(
    "content_type", ["application/json", "application/x-www-form-urlencoded", "text/plain", None]
)
async def test_an_empty_body_is_fine_with_any_content_type(client, content_type):
    """For an empty POST, PowerShell sends a form content type and curl sends no content type. The response needs a
    charset, because PowerShell otherwise decodes JSON as Latin-1."""
    response = await client.post("/options", data=b"", **typed(content_type))

    assert (response.status, await response.json()) == (200, {"ok": True, "wait": 0.0})
    assert response.headers["Content-Type"] == "application/json; charset=utf-8"
    assert response.headers["Cache-Control"] == "no-store"


def typed(content_type):
    """Returns the request options for this content type. None omits the header."""
    if content_type is None:
        return {"skip_auto_headers": ["Content-Type"]}
    return {"headers": {"Content-Type": content_type}}


@pytest.mark.parametrize(
    ("content_type", "status"),
    [
        ("application/json; charset=utf-8", 200),
        ("APPLICATION/JSON;charset=UTF-8", 200),
        ("application/json ;x", 200),
        ("application/x-www-form-urlencoded", 415),
        ("application/jsonx", 415),
        ("", 415),
        ("text/\udcff", 415),
        (None, 415),
    ],
)
async def test_a_body_requires_a_json_content_type(client, content_type, status):
    """Clients spell the type in many ways. A missing type is rejected, because another website can send such a body
    without a CORS preflight."""
    response = await client.post("/options", data=b'{"wait": 1}', **typed(content_type))

    answer = await response.json()
    assert response.status == status
    if status == 415:
        assert answer["reason"] == "unsupported_media_type"
        assert "`Content-Type: application/json`" in answer["detail"]


async def test_a_body_of_two_megabytes_is_too_large(client):
    """The error names the limit, and the server handles the next request normally."""
    response = await client.post("/thing", data=b'{"key": "' + b"a" * (2 << 20) + b'"}', headers=JSON)

    answer = await response.json()
    assert (response.status, answer["reason"]) == (413, "too_large")
    assert str(BODY_BYTES_MAX) in answer["detail"]
    assert (await client.post("/options")).status == 200


@pytest.mark.parametrize(
    ("path", "allowed"),
    [("/", "GET, HEAD, OPTIONS, POST"), ("/thing", "OPTIONS, POST"), ("/thing/read", "GET, HEAD, OPTIONS")],
)
async def test_options_lists_the_allowed_methods(client, path, allowed):
    """Load balancers use `OPTIONS /` as a health check."""
    response = await client.options(path)

    assert (response.status, response.headers["Allow"], (await response.json())["ok"]) == (200, allowed, True)
    assert (await client.options("/nowhere")).status == 404


async def test_a_body_may_be_announced_with_expect_100_continue(client):
    """PowerShell and curl wait for `100 Continue` before they send a body."""
    response = await client.post("/options", data=b'{"wait": 1}', headers=JSON, expect100=True)

    assert response.status == 200


async def test_a_wrong_method_returns_405_and_names_the_right_method(client):
    response = await client.get("/thing")

    answer = await response.json()
    assert (response.status, answer["reason"], response.headers["Allow"]) == (405, "method_not_allowed", "POST")
    assert "`POST /thing`" in answer["detail"]


async def test_an_api_error_includes_its_fields_and_headers(client):
    """Errors from lower layers, such as Raft, are translated into API errors first."""
    response, lower = await client.get("/trouble/known"), await client.get("/trouble/lower")

    answer = {"ok": False, "reason": "overloaded", "detail": "Later.", "waiting": 3}
    assert (response.status, await response.json()) == (429, answer)
    assert response.headers["Retry-After"] == "1"
    assert (lower.status, (await lower.json())["reason"]) == (504, "outcome_unknown")


async def test_an_unexpected_error_returns_500_without_details(client, caplog):
    """The details appear only in the log."""
    response = await client.get("/trouble/unknown")

    text = await response.text()
    assert (response.status, json.loads(text)["reason"]) == (500, "internal")
    assert "secret" not in text
    assert "Zero" not in text


async def test_an_error_after_a_disconnect_is_not_logged_as_an_error(client):
    with capture_logs() as lines, pytest.raises(Exception, match=r"(?i)disconnect"):
        await client.get("/trouble/hung-up")

    assert [line for line in lines if line["log_level"] == "error"] == []


async def test_a_redirect_is_not_treated_as_an_error(client):
    response = await client.get("/trouble/redirect", allow_redirects=False)

    assert (response.status, response.headers["Location"]) == (302, "/thing")


async def test_an_error_after_a_partial_response_closes_the_connection(client):
    """The client must not read the error's JSON as the rest of its data."""
    response = await client.get("/trouble/half")

    with pytest.raises(Exception, match=r"(?i)payload|closed|disconnect"):
        assert b"internal" not in await response.read()


async def test_the_guard_runs_before_the_body_is_parsed(client):
    """An unauthorized client must not receive validation errors."""
    response = await client.post("/thing", data=b"no json", headers={**JSON, "X-Stranger": "1"})

    assert (response.status, (await response.json())["reason"]) == (403, "forbidden")


@pytest.mark.parametrize(
    ("query", "named"),
    [
        ("", "The parameter `key` is missing"),
        ("key=a&limt=5", "There is no parameter `limt`; did you mean `limit`?"),
        ("key=a&key=b", "`key` is given twice"),
        ("key=a&tag=x&tag=y&tag=z", "The parameter `tag` must have at most 2 items."),
        ("key=a&limit=x", "The parameter `limit` must be a whole number, not a string."),
        ("key=a&limit=101", "The parameter `limit` must be at most 100."),
        ("key=a&limit=" + "9" * 300, "The parameter `limit`"),
        ("key=a&wait=nan", "The parameter `wait` must be a finite number."),
        ("key=a&wait=inf", "The parameter `wait` must be a finite number."),
        ("key=a&since=null", "The parameter `since` cannot be null; leave it out instead."),
        ("key=%FF", "not valid UTF-8"),
        ("&".join(f"k{n}=1" for n in range(40)), "over 32 parameters"),
    ],
)
async def test_an_invalid_query_gets_an_error_that_names_the_parameter(client, query, named):
    response = await client.get(f"/thing/read?{query}")

    answer = await response.json()
    assert (response.status, answer["reason"]) == (400, "bad_request")
    assert named in answer["detail"]


@pytest.mark.parametrize(
    ("query", "key"),
    [("key=a", "a"), ("key=a%20b+c", "a b c"), ("key=%C3%A9", "é"), ("key=", ""), ("key=null", "null"),
     ("key=5&", "5"), ("limit=5&key=a=b", "a=b"), ("key=a%26limit%3D5", "a&limit=5")],
)  # fmt: skip
async def test_a_query_is_decoded_once(client, query, key):
    response = await client.get(URL(f"/thing/read?{query}", encoded=True))

    assert (response.status, (await response.json())["key"]) == (200, key)


async def test_a_post_with_a_query_parameter_is_rejected(client):
    """If the query were ignored, `/queue/purge?state=dead` could remove all messages."""
    response = await client.post("/thing?state=dead", json={"key": "a"})

    assert (response.status, "`state` is in the URL" in (await response.json())["detail"]) == (400, True)


async def test_invalid_utf_8_in_a_query_is_rejected(client):
    """The bytes must not become a key with replacement characters."""
    reader, writer = await asyncio.open_connection(client.host, client.port)
    writer.write(b"GET /thing/read?key=\xff HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")

    assert b" 400 " in await reader.readline()
    writer.close()


@pytest.mark.parametrize("name", ["a", "x" * 256, "é" * 128, "a b", "user:42", "日本", "a\u200bb", "😀"])
def test_names_are_any_text_up_to_256_bytes(name):
    assert check_name(name, "key") == name


@pytest.mark.parametrize("name", ["u\u0308ber", "a\u200bb", "a\u00a0b"])
def test_a_lookalike_name_logs_a_rate_limited_warning(monkeypatch, name):
    """Two names that look the same are different locks. The log helps to explain why two jobs ran at once."""
    monkeypatch.setattr(names, "log", SparseLog(names.log._logger, clock=lambda: 0.0))

    with capture_logs() as logged:
        for each in ("über", name, name):
            check_spelling(each, "key")

    assert [ascii(name)] == [line["name"] for line in logged]


def labels_counted(metrics: Metrics) -> set[tuple[str, str, str]]:
    return {
        (sample.labels["route"], sample.labels["method"], sample.labels["status"])
        for family in metrics.registry.collect()
        if family.name == "http_request_seconds"
        for sample in family.samples
        if sample.name == "http_request_seconds_count"
    }


async def test_requests_are_counted_by_template_never_by_path():
    """Otherwise a client could create any number of metric series. A disconnected client has the status 499."""
    metrics = Metrics()
    async with serving(make_app(metrics)) as client:
        for _ in range(3):
            await client.post("/options")
        await client.get("/trouble/unknown")
        await client.get("/trouble/known?key=secret")
        for n in range(5):
            await client.get(f"/nowhere/{n}")
        await client.get("/thing")
        await client.request("PROPFIND", "/thing")
        with pytest.raises(ClientConnectionError):
            await client.get("/trouble/left")

    assert labels_counted(metrics) == {
        ("/options", "POST", "200"),
        ("/trouble/{kind}", "GET", "500"),
        ("/trouble/{kind}", "GET", "429"),
        ("/trouble/{kind}", "GET", "499"),
        ("unmatched", "unmatched", "404"),
        ("unmatched", "unmatched", "405"),
    }
    page = generate_latest(metrics.registry).decode()
    assert 'http_request_seconds_count{method="POST",route="/options",status="200"} 3.0\n' in page


@pytest.mark.parametrize("hangs_up", [pytest.param(True, marks=needs_pollrdhup), False])
async def test_a_disconnect_is_detected_before_the_event_loop_reports_it(hangs_up: bool) -> None:
    """The node can then undo an operation for a client that will not receive the response."""
    seen: list[bool] = []

    async def handle(request: web.Request) -> web.Response:
        seen.append(has_hung_up(request))
        if hangs_up:
            raw.close()
        seen.append(has_hung_up(request))
        return web.Response()

    app = web.Application()
    app.router.add_get("/", handle)
    async with serving(app) as client:
        with socket.create_connection((client.server.host, client.server.port)) as raw:
            raw.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
            await eventually(lambda: len(seen) == 2)

    assert seen == [False, hangs_up]


async def test_only_a_large_body_waits_for_the_loop_budget(client, monkeypatch):
    """Large bodies are then decoded in separate loop iterations, and small requests run between them."""
    monkeypatch.setattr(LoopBudget, "wait", wait := AsyncMock())

    for size in (20, BODY_BUDGET_BYTES):
        await client.post("/thing", data=b'{"key": "a"}'.ljust(size), headers=JSON)

    wait.assert_awaited_once_with(BODY_BUDGET_BYTES)
