"""Tests long keys and large values over HTTP and the stream, and the bounds on the memory that they use."""

import asyncio
import json
from base64 import b64encode
from dataclasses import replace
from io import BytesIO

import pytest
from aiohttp import WSCloseCode, WSMsgType

from mufakat_server.common.json import LEVELS_MAX, NestingCheck
from mufakat_server.raft.errors import OutcomeUnknown, Reserved
from mufakat_server.services.base.node.response_budget import Hold, Reader
from mufakat_server.services.cache import writing
from mufakat_server.services.cache.replicated.commands import Put
from mufakat_server.services.protocols.http.stream import intake
from tests.helpers import eventually
from tests.services.cluster import serving_cluster

pytestmark = pytest.mark.filterwarnings("ignore:Sending a large body")

KEY, VALUE = "k" * (16 << 10), "0123456789" * 170_000
JSON = {"Content-Type": "application/json"}


@pytest.fixture
async def single():
    async with serving_cluster("cache", ("node1",)) as cluster:
        yield cluster


def configure(cluster, **settings):
    context = cluster.hosts["node1"]
    context.settings = replace(context.settings, **settings)
    context.services.cache_limits = None


async def stream_of(cluster, **options):
    socket = await cluster.clients["node1"].ws_connect("/stream", **options)
    await socket.receive()
    return socket


@pytest.mark.long
async def test_every_read_returns_a_large_value(cluster):
    await cluster.post("/cache/put", {"key": KEY, "val": VALUE})
    await cluster.post("/cache/mput", {"items": [{"key": "a", "val": [VALUE]}, {"key": "b", "val": 1}]})

    for node in ("node1", "node2"):
        assert (await cluster.post("/cache/get", {"key": KEY}, node))["val"] == VALUE
        assert (await cluster.get("/cache/read?key=a", node))["value"]["value"] == [VALUE]
    read = await cluster.post("/cache/mget", {"keys": ["b", KEY, "none", "a"]}, "node3")
    assert [1, VALUE, None, [VALUE]] == [item["val"] for item in read["items"]]
    read = await cluster.post("/cache/mget", {"keys": ["b", KEY, "none", "a"], "only_values": True})
    assert {"b": 1, KEY: VALUE, "a": [VALUE]} == read["values"]
    contexts = cluster.hosts.values()
    await eventually(lambda: not any(each.large_requests.used or each.responses.used for each in contexts))


@pytest.mark.parametrize("make", [lambda size: "x" * size, lambda size: {"$bytes": b64encode(bytes(size)).decode()}])
async def test_a_value_is_measured_as_a_redis_client_sees_it(single, make):
    configure(single, value_bytes_max=10, cache_value_bytes_max=100)

    await single.post("/cache/put", {"key": "k", "val": make(100)})
    refusal = await single.post("/cache/put", {"key": "k", "val": make(101)}, status=413)

    assert refusal["detail"] == "The value has 101 bytes; the limit is 100 (raise MUFAKAT_CACHE_VALUE_BYTES_MAX)."


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        (b'"items": [%b]' % b",".join([b"{}"] * 1001), "more than 1000 items"),
        (b'"if_versions": {%b}' % b",".join([b'"a": 1'] * 1001), "must have at most 1000 fields"),
        (b'"items": [{"key": "k", "val": %b}]' % (b"[" * LEVELS_MAX + b"]" * LEVELS_MAX), "nested too deeply"),
        (b'"items": [{"key": "k", "val": "\xff"}]', "not valid UTF-8"),
        (b'"item": 1', "did you mean `items`"),
    ],
    ids=["items", "versions", "levels", "encoding", "field"],
)
async def test_a_large_body_is_validated(single, fields, problem):
    body = BytesIO(b"{%b}" % fields.rjust(len(VALUE)))

    refusal = await single.post("/cache/commit", None, status=400, data=body, headers=JSON)

    assert problem in refusal["detail"]
    assert single.hosts["node1"].large_requests.used == 0


def test_nesting_is_counted_wherever_the_text_is_cut():
    text = rb'["]\\", "\"]", {"": "\\\"[["}, "\n",'
    for cut in range(len(text)):
        check = NestingCheck()
        for part in (text[:cut], text[cut : cut + 1], text[cut + 1 :], b"[" * (LEVELS_MAX - 1)):
            check.feed(part)

        with pytest.raises(RecursionError):
            check.feed(b"[")


@pytest.mark.parametrize("chunked", [None, True])
async def test_the_limit_of_a_body_applies_with_and_without_a_declared_length(single, chunked):
    configure(single, cache_command_bytes_max=2_000_000)

    for value in (1, VALUE):
        await single.post("/cache/put", {"key": "k", "val": value}, chunked=chunked)
    refusal = await single.post("/cache/put", {"key": "k", "val": 2 * VALUE}, status=413, chunked=chunked)

    assert "2000000 bytes; send less at a time, or raise MUFAKAT_CACHE_COMMAND_BYTES_MAX" in refusal["detail"]


def use_up_responses(context):
    """Takes two holds, because the largest one does not count."""
    for _ in range(2):
        Hold(context.responses, Reader(None), "cache").resize(context.responses.bytes_max)


async def test_only_large_requests_are_rejected_while_the_memory_is_in_use(single):
    context = single.hosts["node1"]
    configure(single, body_timeout_ms=10, request_timeout_ms=50)
    await single.post("/cache/put", {"key": "k", "val": VALUE})
    await context.large_requests.take(context.large_requests.bytes_max)
    use_up_responses(context)

    await single.post("/cache/put", {"key": "k", "val": VALUE}, status=429)
    await single.post("/cache/get", {"key": "k"}, status=429)
    await single.post("/cache/put", {"key": "k", "val": 1})
    assert (await single.post("/cache/get", {"key": "k"}))["val"] == 1


async def test_a_rejected_hit_of_a_stream_counts_once(single):
    await single.post("/cache/put", {"key": "k", "val": VALUE})
    context, socket = single.hosts["node1"], await stream_of(single)
    use_up_responses(context)

    await socket.send_json([[1, "cache.get", {"key": "k"}, {"timeout_ms": 20}]])

    assert (await socket.receive_json())[0][:2] == [1, 429]
    assert context.metrics.served.cache_reads == 1


async def test_a_large_frame_waits_for_memory_and_its_client_gets_pongs(single, monkeypatch):
    monkeypatch.setattr(intake, "PONG_SECONDS", 0.01)
    budget, socket = single.hosts["node1"].large_requests, await stream_of(single, autoping=False)
    await budget.take(budget.bytes_max)

    sending = asyncio.create_task(socket.send_json([[1, "cache.put", {"key": "k", "val": VALUE}]]))
    assert [WSMsgType.PONG] * 5 == [(await socket.receive()).type for _ in range(5)]
    assert not single.machine.store.has("k")
    budget.release(budget.bytes_max)

    await sending
    await eventually(lambda: single.machine.store.has("k") and not budget.used)


async def test_a_client_that_stops_within_a_large_frame_is_disconnected(single, monkeypatch):
    monkeypatch.setattr(intake, "PONG_SECONDS", 0.01)
    configure(single, body_timeout_ms=20)
    socket = await stream_of(single)

    socket._writer.transport.write(b"\x81\xff" + (2 * len(VALUE)).to_bytes(8) + bytes(4) + VALUE.encode())

    assert (await socket.receive()).type in (WSMsgType.CLOSED, WSMsgType.ERROR)
    await eventually(lambda: not single.hosts["node1"].large_requests.used)


@pytest.mark.parametrize("operations", [["cache.get"], ["cache.put", "cache.put"]])
async def test_a_large_frame_has_one_request_that_may_be_large(single, operations):
    socket = await stream_of(single)

    await socket.send_str(json.dumps(list(enumerate(operations, 1))).ljust(len(VALUE)))

    assert (await socket.receive()).data == WSCloseCode.MESSAGE_TOO_BIG
    await eventually(lambda: not single.hosts["node1"].large_requests.used)


async def test_a_stream_delivers_more_large_responses_than_its_buffer_holds(single):
    await single.post("/cache/put", {"key": "k", "val": VALUE})
    socket = await stream_of(single)

    await socket.send_json([[number, "cache.get", {"key": "k"}] for number in range(1, 9)])

    assert [VALUE] * 8 == [(await socket.receive_json())[0][2]["val"] for _ in range(8)]


@pytest.mark.long
@pytest.mark.parametrize("way", ["fast path", "normal path", "stream"])
async def test_a_client_that_does_not_read_a_large_response_loses_it(single, way):
    configure(single, body_timeout_ms=100, body_bytes_per_second_min=1 << 30)
    await single.post("/cache/put", {"key": "k", "val": VALUE})
    budget, body = single.hosts["node1"].responses, {"keys": ["k"] * 9}

    if way == "stream":
        unread = await stream_of(single)
        unread._writer.transport.pause_reading()
        await unread.send_json([[1, "cache.mget", body], [2, "cache.mget", body]])
    else:
        unread = await single.clients["node1"].post("/cache/mget", json=body, chunked=way == "normal path" or None)

    await eventually(lambda: budget.used)
    await eventually(lambda: not budget.used)
    if way == "stream":
        unread._writer.transport.abort()


@pytest.mark.long
async def test_many_long_keys_are_listed_and_watched(single):
    keys, listed, seen = [f"{number:03}{KEY[3:]}" for number in range(600)], [], []
    for key in keys:
        single.log.apply(Put(key, b"1", "node1"))
    socket, after = await stream_of(single), ""

    while after is not None:
        await socket.send_json([[1, "cache.lines", {"limit": 1000, "after": after}]])
        ((_, _, page),) = await socket.receive_json()
        listed, after = listed + [line["key"] for line in page["lines"]], page["next"]
    await socket.send_json([[2, "cache.watch", {"prefix": "", "since": "0"}, {"credit": 1000}]])
    while len(seen) < len(keys):
        seen += [event["data"]["key"] for _, _, event in await socket.receive_json() if event["event"] == "write"]

    assert keys == listed == seen


@pytest.mark.long
async def test_a_write_above_the_size_of_an_entry_is_applied_once(single):
    body, headers = {"key": "k", "val": 5 * VALUE, "if_version": 0}, {"Idempotency-Key": "once"}
    single.replica().troubles.append(single.replica().lose)

    first = await single.post("/cache/put", body, headers=headers)
    again = await single.post("/cache/put", body, headers=headers)

    assert again == {**first, "replayed": True}
    assert len(single.machine.store.line("k").value) == 5 * len(VALUE) + 2
    await single.post("/cache/put", {**body, "val": VALUE}, status=422, headers=headers)


async def test_a_write_whose_pieces_are_lost_is_known_to_have_failed(single):
    single.replica().troubles += [OutcomeUnknown("the leader was lost")] * writing.PIECE_ATTEMPTS_MAX

    await single.post("/cache/put", {"key": "k", "val": VALUE}, status=503)

    assert not single.machine.store.has("k")


async def test_a_write_of_a_reserved_key_is_retried_only_until_its_deadline(single):
    for timeout_ms, status in ((0, 429), (60_000, 200)):
        single.replica().troubles.append(Reserved("in use"))
        headers = {"Mufakat-Timeout-Ms": str(timeout_ms)}

        answer = await single.post("/cache/put", {"key": "k", "val": 1}, status=status, headers=headers)

        assert answer["ok"] == single.machine.store.has("k")


async def test_the_limit_of_a_command_applies_below_that_of_a_body(single):
    configure(single, cache_command_bytes_max=2_000)

    refusal = await single.post("/cache/commit", {"delete": [KEY]}, status=413)

    assert "2000 (raise MUFAKAT_CACHE_COMMAND_BYTES_MAX)" in refusal["detail"]
