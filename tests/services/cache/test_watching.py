"""Tests the events of `/cache/watch`, their order, and the handling of slow watchers."""

import asyncio
import json
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from operator import itemgetter
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
from aiohttp import ClientResponse

from mufakat_server.common.settings.config import Settings
from mufakat_server.common.telemetry.metric_families import Counter
from mufakat_server.raft.errors import NoLeader, NoQuorum, Stopping, StorageFailed
from mufakat_server.services.base.api import watches
from mufakat_server.services.cache import watching
from mufakat_server.services.cache.local import change_feed
from mufakat_server.services.cache.local.change_feed import LAST_NUMBER, Changes, Gap
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.replicated.commands import Fill, Put
from mufakat_server.services.protocols.http import events
from tests.helpers import WITHIN_SECONDS, eventually
from tests.services.cluster import Cluster, Replica, SharedLog
from tests.services.over_stream import Over, over_http

#: Socket buffer size for a client that does not read.
SOCKET_BYTES = 4096


@pytest.fixture
def over() -> Over:
    """Uses plain HTTP with server-sent events. The WebSocket stream has a separate test."""
    return over_http


class Stream:
    """The client side of a server-sent event stream."""

    def __init__(self, response: ClientResponse) -> None:
        self._response = response
        #: The first block of the stream, which is usually the event `ready`.
        self.first: dict[str, Any] = {}

    async def block(self) -> dict[str, Any]:
        """Returns the fields of the next event or comment, with `data` decoded from JSON."""
        fields: dict[str, Any] = {}
        while True:
            line = await asyncio.wait_for(self._response.content.readline(), WITHIN_SECONDS)
            if not line:
                return {"event": "closed"}
            text = line.decode().rstrip("\n")
            if not text:
                return fields
            name, _, value = text.partition(": ")
            fields[name] = json.loads(value) if name == "data" else value

    async def told(self, count: int) -> list[tuple[str, str, int]]:
        """Returns the next `count` changes as `(event, key, version)`."""
        blocks = [await self.block() for _ in range(count)]
        return [(each["event"], each["data"]["key"], each["data"]["version"]) for each in blocks]


@asynccontextmanager
async def watch(cluster: Cluster, query: str, node: str = "node1", **headers: str) -> AsyncIterator[Stream]:
    async with (await cluster.client(node)).get(f"/cache/watch?{query}", headers=headers) as response:
        assert response.status == 200
        assert response.headers["Content-Type"] == "text/event-stream"
        stream = Stream(response)
        stream.first = await stream.block()
        yield stream


@contextmanager
def unread(cluster: Cluster, path: str) -> Iterator[None]:
    """Sends a request to node1 and never reads the response. The small socket buffers fill after a few events."""
    server = cluster.clients["node1"].server
    for site in server.runner.sites:
        for listening in site._server.sockets:
            # Accepted connections inherit the buffer size.
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BYTES)
    with socket.socket() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SOCKET_BYTES)
        client.connect((server.host, server.port))
        client.sendall(f"GET {path} HTTP/1.1\r\nHost: {server.host}\r\n\r\n".encode())
        yield


def hub(cluster: Cluster, node: str = "node1") -> Changes:
    return local_cache(cluster.hosts[node]).changes


async def test_watcher_receives_only_the_changes_of_its_key(cluster):
    """The second fill changes no state, so it is no change."""
    async with watch(cluster, "key=k", "node2") as stream:
        await cluster.post("/cache/put", {"key": "other", "val": 1})
        await cluster.post("/cache/put", {"key": "k", "val": 1})
        await cluster.post("/cache/get", {"key": "k"}, "node3")
        cluster.log.apply(Fill("k", "node3"))
        await cluster.post("/cache/put", {"key": "k", "val": 2}, "node2")
        await cluster.post("/cache/delete", {"key": "k"})
        blocks = [await stream.block() for _ in range(4)]

    assert (stream.first["event"], stream.first["retry"]) == ("ready", "1000")
    assert stream.first["data"] == {"position": f"0-{LAST_NUMBER}", "node": "node2"}
    shared = {"node1": "S", "node3": "S"}
    fields = itemgetter("key", "previous_version", "version", "previous_states", "states")
    assert [(each["id"], each["event"], *fields(each["data"])) for each in blocks] == [
        ("2-0", "write", "k", 0, 2, {}, {"node1": "M"}),
        ("3-0", "fill", "k", 2, 2, {"node1": "M"}, shared),
        ("5-0", "write", "k", 2, 5, shared, {"node2": "M"}),
        ("6-0", "delete", "k", 5, 0, {"node2": "M"}, {}),
    ]
    assert {len(each["data"]) for each in blocks} == {5}


@pytest.mark.parametrize("query", ["key=k&since=1", "key=k&since=1-0", "prefix=&since=1"])
@pytest.mark.catches("watch_goes_on_from_now")
async def test_watcher_resumes_after_a_version(cluster, query):
    """A client can read a line and then watch from its version without missing a change."""
    for number in range(3):
        await cluster.post("/cache/put", {"key": "k", "val": number})

    async with watch(cluster, query) as stream:
        await cluster.post("/cache/put", {"key": "k", "val": 9})

        for version in (2, 3, 4):
            assert await stream.told(1) == [("write", "k", version)]
    assert cluster.replica().read_rounds == 0


async def test_browser_resumes_on_another_node_in_the_middle_of_an_entry(cluster):
    """All nodes number the changes of an entry identically. `Last-Event-ID` takes precedence over `since`."""
    await cluster.post("/cache/mput", {"items": [{"key": key, "val": 1} for key in "abc"]})
    async with watch(cluster, "prefix=&since=0") as stream:
        ids = [(await stream.block())["id"] for _ in range(2)]

    async with watch(cluster, "prefix=&since=0", "node2", **{"Last-Event-ID": ids[-1]}) as stream:
        assert await stream.told(1) == [("write", "c", 1)]
    assert ids == ["1-0", "1-1"]


async def test_lagging_node_does_not_repeat_events_that_the_client_has_seen(cluster):
    cluster.replica().behind = asyncio.Event()
    async with watch(cluster, "key=k&since=2") as stream:
        for number in range(2):
            await cluster.post("/cache/put", {"key": "k", "val": number})
        cluster.replica().behind.set()
        await cluster.post("/cache/put", {"key": "k", "val": 2})

        assert await stream.told(1) == [("write", "k", 3)]


@pytest.mark.parametrize(
    ("query", "headers"),
    [("key=k", {"Last-Event-ID": "99999999-0"}), ("key=k&since=5000", {}), ("prefix=&since=2", {})],
)
async def test_position_in_the_future_is_reported_as_a_gap(cluster, query, headers):
    """After a data wipe, a browser reconnects with an event id from the old log and must be notified."""
    await cluster.post("/cache/put", {"key": "k", "val": 0})

    async with watch(cluster, query, **headers) as stream:
        gap = await stream.block()
        await cluster.post("/cache/put", {"key": "k", "val": 1})
        assert await stream.told(1) == [("write", "k", 2)]

    assert (gap["event"], gap["data"]["reason"]) == ("gap", "future")
    assert gap["id"] == gap["data"]["position"] == f"1-{LAST_NUMBER}"
    assert cluster.metric("cache_watch_gaps_total") == 1


async def test_position_is_checked_when_a_leader_is_available(cluster, monkeypatch):
    """A watcher that connects during an election stays connected and receives the gap afterwards."""
    monkeypatch.setattr(watching, "RETRY_S", 0.01)
    replica = cluster.replica()
    replica.unreadable = NoLeader("none")
    async with watch(cluster, "key=k&since=5000") as stream:
        await eventually(lambda: replica.read_rounds > 2)
        assert cluster.metric("cache_watch_gaps_total") == 0

        replica.unreadable = None

        assert (await stream.block())["data"]["reason"] == "future"


async def test_watcher_without_a_position_gets_no_old_changes(cluster):
    """A newly started node applies old entries, and their changes must not be reported as new."""
    replica = cluster.replica()
    replica.behind = asyncio.Event()

    async def catch_up() -> None:
        await eventually(lambda: replica.read_rounds == 1)
        await cluster.post("/cache/put", {"key": "k", "val": 0})
        replica.behind.set()

    catching_up = asyncio.create_task(catch_up())
    async with watch(cluster, "key=k") as stream:
        await catching_up
        assert stream.first["id"] == f"1-{LAST_NUMBER}"
        await cluster.post("/cache/put", {"key": "k", "val": 1})
        assert await stream.told(1) == [("write", "k", 2)]


async def test_watcher_without_a_position_waits_for_a_leader(cluster, monkeypatch):
    """A browser does not reconnect after an error response, so the node accepts it and sends heartbeats."""
    monkeypatch.setattr(watching, "RETRY_S", 0.01)
    replica = cluster.replica()
    replica.unreadable = NoLeader("none")
    async with watch(cluster, "key=k") as stream:
        assert stream.first == {"retry": "1000", "": "heartbeat"}
        replica.unreadable = None
        block = await stream.block()
        while "event" not in block:
            block = await stream.block()

    assert block["event"] == "ready"


@pytest.mark.catches("snapshot_is_no_gap", "forgotten_history_is_no_gap")
async def test_installed_snapshot_causes_a_gap(cluster):
    async with watch(cluster, "key=k") as stream:
        with cluster.replica().behind_a_snapshot():
            cluster.log.apply(Put("k", b"1", "node2"))
        await cluster.post("/cache/put", {"key": "k", "val": 2})
        gap = await stream.block()

        assert (gap["event"], gap["data"]) == ("gap", {"reason": "snapshot", "position": f"1-{LAST_NUMBER}"})
    async with watch(cluster, "key=k&since=0") as stream:
        assert (await stream.block())["event"] == "gap"


@pytest.mark.long
async def test_client_that_does_not_read_is_disconnected(cluster, monkeypatch, caplog):
    """A full socket blocks only its own stream and logs no traceback."""
    monkeypatch.setattr(events, "STALL_SECONDS_MAX", 0.05)
    key = "k" * 250
    with unread(cluster, f"/cache/watch?key={key}"):
        await eventually(lambda: len(hub(cluster)) == 1)

        async def is_dropped() -> bool:
            for _ in range(50):
                await cluster.post("/cache/put", {"key": key, "val": 1}, "node2")
            return len(hub(cluster)) == 0

        await eventually(is_dropped)
        await eventually(lambda: not cluster.clients["node1"].server.runner.server.connections)

    assert [record.getMessage() for record in caplog.records if record.name == "aiohttp.server"] == []


async def test_a_silent_stream_has_heartbeats(cluster, monkeypatch):
    monkeypatch.setattr(watches, "HEARTBEAT_SECONDS", 0.02)
    async with watch(cluster, "key=k") as stream:
        assert await stream.block() == {"": "heartbeat"}


@pytest.mark.parametrize(
    ("why", "reason"),
    [(Stopping, "stopping"), (StorageFailed, "storage_failed"), (NoLeader, "no_leader"), (NoQuorum, "no_quorum")],
)
async def test_closed_node_ends_its_event_streams_with_the_reason(cluster, why, reason):
    async with watch(cluster, "key=k") as stream:
        await cluster.post("/cache/put", {"key": "k", "val": 1})
        cluster.replica().close(why("a test says so"))

        assert await stream.told(1) == [("write", "k", 1)]
        assert await stream.block() == {"event": "end", "data": {"reason": reason}}
        assert (await stream.block())["event"] == "closed"


@pytest.mark.parametrize("is_begun", [True, False])
async def test_websocket_watch_ends_with_503_when_the_node_stops(cluster, is_begun):
    """The error follows the last event, so the client can resume from its position on another node."""
    node = cluster.replica()
    async with cluster.clients["node1"].ws_connect("/stream") as socket:
        await socket.receive_json()
        if not is_begun:
            node.close(Stopping("stopping"))
        await socket.send_json([[1, "cache.watch", {"key": "k"}, {"credit": 10}]])
        told = await socket.receive_json()
        if is_begun:
            await cluster.post("/cache/put", {"key": "k", "val": 1})
            node.close(Stopping("stopping"))
        while told[-1][1] == 100:
            told += await socket.receive_json()

    changes = ["write"] if is_begun else []
    assert [body["event"] for _, _, body in told[:-1]] == ["ready", *changes, "end"]
    assert (told[-1][1], told[-1][2]["reason"]) == (503, "stopping")


async def test_watchers_are_counted_limited_and_removed_on_disconnect(cluster):
    hub(cluster).watches.settings = replace(hub(cluster).watches.settings, watchers_max=3)
    async with watch(cluster, "key=k"), watch(cluster, "key=k"), watch(cluster, "prefix=k"):
        assert cluster.metric("cache_watching") == 3
        rejection = await cluster.get("/cache/watch?key=k", status=429)

    assert itemgetter("reason", "limit", "limit_value")(rejection) == ("quota", "node_watchers_max", 3)
    assert "MUFAKAT_WATCHERS_MAX" in rejection["detail"]
    await eventually(lambda: len(hub(cluster)) == 0)
    await cluster.get(f"/cache/watch?prefix={'k' * 3072}", status=429)


async def test_invalid_watch_query_is_rejected(cluster):
    for query in ("", "key=k&prefix=k", "key=", "key=k&since=x", "key=k&since=1-2-3", "key=k&since=-1"):
        assert (await cluster.get(f"/cache/watch?{query}", status=400))["reason"] == "bad_request"


# Buffers and dispatch, without HTTP


@pytest.fixture
def node() -> Replica:
    return Replica("node1", SharedLog("cache"))


def written(index: int, count: int = 1) -> list[Any]:
    """Returns stub transitions of one entry, with only the fields that `Changes` needs to store them."""
    return [SimpleNamespace(key="k", index=index)] * count


def test_position_from_before_a_restore_is_reported_as_a_gap(node):
    """A restored group continues at higher positions, so a client with an older position has missed changes."""
    node.log.index = 1_000_000
    hub = Changes(node, Counter(), Settings())

    watcher = hub.watch(key="k", prefix="", since=(500, 0))

    (gap,) = watcher.take(10)
    assert (gap.reason, gap.position) == ("history", (1_000_000, LAST_NUMBER))
    assert not hub.is_ahead(watcher)


@pytest.mark.catches("slow_watcher_loses_changes")
async def test_slow_watcher_gets_a_gap_and_then_new_changes(node, monkeypatch):
    monkeypatch.setattr(change_feed, "BUFFER_MAX", 3)
    gaps = Counter()
    hub = Changes(node, gaps, Settings())
    watcher = hub.watch(key="k", prefix="", since=None)

    for index in range(1, 6):
        hub._on_transitions(written(index))
    await eventually(lambda: not hub._undelivered)

    gap, change = watcher.take(100)
    assert (gap, change.position, gaps.value) == (Gap((4, 0), "slow"), (5, 0), 1)


async def test_buffers_stay_bounded_with_a_slow_watcher(node, monkeypatch):
    """This covers the watcher's buffer, the history and the changes that are not dispatched yet."""
    for bound in ("BUFFER_MAX", "HISTORY_MAX", "UNDELIVERED_MAX"):
        monkeypatch.setattr(change_feed, bound, 10)
    hub = Changes(node, Counter(), Settings())
    watcher = hub.watch(key="k", prefix="", since=None)

    for index in range(1, 1000):
        hub._on_transitions(written(index))
        assert len(hub._undelivered) <= 10
    await eventually(lambda: not hub._undelivered)

    assert isinstance(watcher.take(1)[0], Gap)
    assert watcher.size <= 10
    assert len(hub._history) == 10


async def test_cancellation_wins_over_a_simultaneous_change(node):
    """A watch must end when its client disconnects, even if a change arrives at the same moment."""
    hub = Changes(node, Counter(), Settings())
    watcher = hub.watch(key="k", prefix="", since=None)
    waiting = asyncio.create_task(watcher.wait(SimpleNamespace(stays_connected=False)))
    await asyncio.sleep(0)

    news = watcher._news
    hub._on_transitions(written(1))
    await asyncio.sleep(0)
    assert news.done()
    waiting.cancel()

    with pytest.raises(asyncio.CancelledError):
        await waiting


async def test_apply_cost_is_independent_of_the_number_of_watchers(node, monkeypatch):
    """Applying 100 changes touches none of the 500 watchers. Dispatch follows in bounded batches."""
    offers: list[int] = []
    offer = change_feed.Watcher.offer
    monkeypatch.setattr(change_feed.Watcher, "offer", lambda *offered: (offers.append(1), offer(*offered)))
    monkeypatch.setattr(change_feed.Watcher, "wants", None)
    hub = Changes(node, Counter(), Settings())
    watchers = [hub.watch(key=None, prefix="", since=None) for _ in range(500)]

    for number in range(100):
        hub._on_transitions(written(1 + number // 50))
    in_the_turn = len(offers)
    slices = []
    while hub._undelivered:
        before = len(offers)
        await asyncio.sleep(0)
        slices.append(len(offers) - before)

    assert in_the_turn == 0
    assert max(slices) <= change_feed.DELIVERED_PER_SLICE_MAX
    assert [len(watcher.take(10_000)) for watcher in watchers] == [100] * 500


async def test_changes_of_one_entry_are_numbered_across_event_batches(node):
    """All nodes must use the same numbers, so that a watcher can resume on another node in the middle of an entry."""
    hub = Changes(node, Counter(), Settings())
    watcher = hub.watch(key="k", prefix="", since=None)

    for run in (written(1, 2), written(1), written(2)):
        hub._on_transitions(run)
    late = hub.watch(key="k", prefix="", since=(1, 1))
    await eventually(lambda: not hub._undelivered)

    assert [change.position for change in watcher.take(10)] == [(1, 0), (1, 1), (1, 2), (2, 0)]
    assert [change.position for change in late.take(10)] == [(1, 2), (2, 0)]


async def test_position_older_than_the_history_gets_a_gap_and_then_new_changes(node, monkeypatch):
    """The history can end in the middle of an entry. A watcher that resumes at its start gets all of it."""
    for bound in ("BUFFER_MAX", "HISTORY_MAX"):
        monkeypatch.setattr(change_feed, bound, 3)
    hub = Changes(node, Counter(), Settings())
    for node.log.index in (1, 2, 3):
        hub._on_transitions(written(node.log.index, 2))

    whole, late = (hub.watch(key="k", prefix="", since=since) for since in ((2, 0), (1, LAST_NUMBER)))

    assert [each.position for each in whole.take(10)] == [(2, 1), (3, 0), (3, 1)]
    assert late.take(10) == [Gap((3, LAST_NUMBER), "history")]
    hub._on_transitions(written(4))
    assert [each.position for each in await eventually(lambda: late.take(10))] == [(4, 0)]


async def test_length_of_the_keys_limits_the_history_and_the_undelivered_changes(node, monkeypatch):
    monkeypatch.setattr(change_feed, "KEY_CHARACTERS_MAX", 300)
    hub = Changes(node, Counter(), Settings())
    watcher = hub.watch(key=None, prefix="", since=None)

    for node.log.index in range(1, 6):
        hub._on_transitions([SimpleNamespace(key="k" * 100, index=node.log.index)])
    await eventually(lambda: not hub._undelivered)

    gap, change = watcher.take(10)
    assert (gap, change.position) == (Gap((4, 0), "slow"), (5, 0))
    assert hub.watch(key=None, prefix="", since=(1, 0)).take(10)[0].reason == "history"
    assert hub.watch(key=None, prefix="", since=(2, 0)).size == 3


async def test_stalled_watchers_share_one_limit_of_bytes_and_do_not_harm_a_reader(node):
    hub = Changes(node, Counter(), Settings(watch_bytes_max=10_000))
    reader, *stalled = (hub.watch(key=None, prefix="", since=None) for _ in range(21))

    for index in range(1, 100):
        hub._on_transitions(written(index, 2))
        hub._deliver()
        assert hub.watches.unread_bytes <= 10_000
        assert [each.position for each in reader.take(10)] == [(index, 0), (index, 1)]

    assert {watcher.take(1)[0].reason for watcher in stalled} == {"slow"}
    for watcher in stalled:
        hub.leave(watcher)
    assert hub.watches.unread_bytes == 0


async def test_one_change_reaches_many_watchers_in_slices(node, monkeypatch):
    """A watcher that leaves between two slices gets nothing."""
    monkeypatch.setattr(change_feed, "DELIVERED_PER_SLICE_MAX", 2)
    hub = Changes(node, Counter(), Settings())
    watchers = [hub.watch(key="k", prefix="", since=None) for _ in range(5)]

    hub._on_transitions(written(1))
    await asyncio.sleep(0)
    assert [each.size for each in watchers] == [1, 1, 0, 0, 0]
    hub.leave(watchers[3])
    await asyncio.sleep(0)

    assert [each.size for each in watchers] == [1, 1, 1, 0, 1]


@pytest.mark.parametrize("seed", range(5))
def test_resumed_watcher_gets_what_a_scan_of_all_changes_finds(node, seed, monkeypatch):
    monkeypatch.setattr(change_feed, "UNSORTED_MAX", 5)
    random, changes = Random(seed), []
    hub = Changes(node, Counter(), Settings())

    def name() -> str:
        return "".join(random.choices("ab", k=random.randrange(4)))

    for node.log.index in range(1, 60):
        run = [SimpleNamespace(key=name(), index=node.log.index) for _ in range(random.randint(1, 3))]
        hub._on_transitions(run)
        changes += [((each.index, number), each.key) for number, each in enumerate(run)]
        since, _ = random.choice(changes)
        watcher = hub.watch(key=random.choice([name(), None]), prefix=name(), since=since)

        missed = [position for position, key in changes if position > since and watcher.wants(key)]
        assert [each.position for each in watcher.take(1_000)] == missed
        hub.leave(watcher)


def test_resuming_does_not_read_the_whole_history(node, monkeypatch):
    hub = Changes(node, Counter(), Settings())
    for node.log.index in range(1, 1_001):
        hub._on_transitions(written(node.log.index))
    asked = []
    monkeypatch.setattr(change_feed.Watcher, "wants", lambda _, key: asked.append(key))

    hub.watch(key="a", prefix="", since=(1, 0))

    assert len(asked) <= 10


def test_gap_covers_a_change_that_is_delivered_after_it(node):
    hub = Changes(node, Counter(), Settings())
    watcher = hub.watch(key=None, prefix="", since=(1, 0))
    watcher.report_gap((24, LAST_NUMBER), "history")

    watcher.offer(hub._unread(change_feed.Change((24, 0), SimpleNamespace(key="k"))))

    assert watcher.size == 0
    assert watcher.take(10, until=(5, 0)) == [Gap((5, 0), "history")]
    assert watcher.take(10) == [Gap((24, LAST_NUMBER), "history")]
