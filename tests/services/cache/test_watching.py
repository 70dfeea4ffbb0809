"""`/cache/watch`: what a watcher is told, in which order, and what becomes of one that is too slow."""

import asyncio
import json
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import pytest
from aiohttp import ClientResponse

from mufakat_server.common.metric_families import Counter
from mufakat_server.raft.errors import NoLeader, NoQuorum, Stopping, StorageFailed
from mufakat_server.services.cache import watching
from mufakat_server.services.cache.local import changes
from mufakat_server.services.cache.local.changes import LAST_NUMBER, Change, Changes, Gap
from mufakat_server.services.http import events
from tests.helpers import WITHIN_SECONDS, eventually
from tests.services.cluster import Cluster
from tests.services.over_stream import Over, as_it_is

#: Room of a socket whose client takes nothing.
SOCKET_BYTES = 4096


@pytest.fixture
def over() -> Over:
    """Events are server-sent here. What the stream tells has a test of its own."""
    return as_it_is


class Stream:
    """A client's side of one stream."""

    def __init__(self, response: ClientResponse) -> None:
        self._response = response

    async def block(self) -> dict[str, Any]:
        """The next event or comment, by field; data decoded."""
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
        """So many changes as `(event, key, version)`."""
        blocks = [await self.block() for _ in range(count)]
        return [(each["event"], each["data"]["key"], each["data"]["version"]) for each in blocks]


@asynccontextmanager
async def watch(cluster: Cluster, query: str, node: str = "node1", **headers: str) -> AsyncIterator[Stream]:
    async with cluster.clients[node].get(f"/cache/watch?{query}", headers=headers) as response:
        assert response.status == 200
        assert response.headers["Content-Type"] == "text/event-stream"
        yield Stream(response)


@contextmanager
def unread(cluster: Cluster, path: str) -> Iterator[None]:
    """A request to node1 whose answer nobody takes. What the sockets hold is little: it is full after some events."""
    server = cluster.clients["node1"].server
    for site in server.runner.sites:
        for listening in site._server.sockets:
            # Connections inherit it.
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BYTES)
    with socket.socket() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SOCKET_BYTES)
        client.connect((server.host, server.port))
        client.sendall(f"GET {path} HTTP/1.1\r\nHost: {server.host}\r\n\r\n".encode())
        yield


def hub(cluster: Cluster, node: str = "node1") -> Changes:
    return cluster.hosts[node].parts[Changes]


async def test_a_watcher_of_a_key_is_told_of_its_changes_and_no_others(cluster):
    async with watch(cluster, "key=k", "node2") as stream:
        begin = await stream.block()
        await cluster.post("/cache/put", {"key": "other", "val": 1})
        await cluster.post("/cache/put", {"key": "k", "val": 1})
        await cluster.post("/cache/get", {"key": "k"}, "node3")
        await cluster.post("/cache/delete", {"key": "k"})
        blocks = [await stream.block() for _ in range(3)]

    assert begin["event"] == "ready"
    assert begin["data"] == {"position": f"0-{LAST_NUMBER}", "node": "node2"}
    assert begin["retry"] == "1000"
    assert [(each["id"], each["event"]) for each in blocks] == [("2-0", "write"), ("3-0", "fill"), ("4-0", "delete")]
    assert blocks[1]["data"] == {
        "key": "k",
        "version": 2,
        "previous_version": 2,
        "states": {"node1": "S", "node3": "S"},
        "previous_states": {"node1": "M"},
    }
    assert (blocks[2]["data"]["version"], blocks[2]["data"]["states"]) == (0, {})


@pytest.mark.parametrize("query", ["key=k&since=1", "key=k&since=1-0", "prefix=&since=1"])
async def test_a_watcher_goes_on_behind_a_version(cluster, query):
    """Goal: read a line, then watch from its version on: nothing is missed in between."""
    for number in range(3):
        await cluster.post("/cache/put", {"key": "k", "val": number})

    async with watch(cluster, query) as stream:
        await stream.block()
        await cluster.post("/cache/put", {"key": "k", "val": 9})

        assert await stream.told(3) == [("write", "k", 2), ("write", "k", 3), ("write", "k", 4)]
    assert cluster.replica().read_rounds == 0


async def test_a_browser_goes_on_at_another_node_in_the_middle_of_an_entry(cluster):
    """Goal: every node numbers the changes of an entry alike; the header is above what the address says."""
    await cluster.post("/cache/mput", {"items": [{"key": key, "val": 1} for key in "abc"]})
    async with watch(cluster, "prefix=&since=0") as stream:
        await stream.block()
        ids = [(await stream.block())["id"] for _ in range(2)]

    async with watch(cluster, "prefix=&since=0", "node2", **{"Last-Event-ID": ids[-1]}) as stream:
        await stream.block()
        assert await stream.told(1) == [("write", "c", 1)]
    assert ids == ["1-0", "1-1"]


async def test_what_the_client_saw_at_a_node_that_was_ahead_is_not_told_again(cluster):
    cluster.replica().behind = asyncio.Event()
    async with watch(cluster, "key=k&since=2") as stream:
        await stream.block()
        for number in range(2):
            await cluster.post("/cache/put", {"key": "k", "val": number})
        cluster.replica().behind.set()
        await cluster.post("/cache/put", {"key": "k", "val": 2})

        assert await stream.told(1) == [("write", "k", 3)]


@pytest.mark.parametrize(
    ("query", "headers"),
    [("key=k", {"Last-Event-ID": "99999999-0"}), ("key=k&since=5000", {}), ("prefix=&since=2", {})],
)
async def test_a_position_that_no_node_has_reached_is_told_as_a_gap(cluster, query, headers):
    """Goal: after a wipe a browser comes with the last event of another history, and is not left in silence."""
    await cluster.post("/cache/put", {"key": "k", "val": 0})

    async with watch(cluster, query, **headers) as stream:
        await stream.block()
        gap = await stream.block()
        await cluster.post("/cache/put", {"key": "k", "val": 1})
        assert await stream.told(1) == [("write", "k", 2)]

    assert (gap["event"], gap["data"]["reason"]) == ("gap", "future")
    assert gap["id"] == gap["data"]["position"] == f"1-{LAST_NUMBER}"
    assert cluster.metric("cache_watch_gaps_total") == 1


async def test_a_position_is_judged_once_a_leader_can_tell(cluster, monkeypatch):
    """Goal: a watcher that connects during an election stays connected, and is told afterwards."""
    monkeypatch.setattr(watching, "RETRY_S", 0.01)
    replica = cluster.replica()
    replica.unreadable = NoLeader("none")
    async with watch(cluster, "key=k&since=5000") as stream:
        await stream.block()
        await eventually(lambda: replica.read_rounds > 2)
        assert cluster.metric("cache_watch_gaps_total") == 0

        replica.unreadable = None

        assert (await stream.block())["data"]["reason"] == "future"


async def test_who_names_no_position_is_told_of_nothing_that_was_before(cluster):
    """Goal: a node that has just started applies old entries, and nobody takes their changes for new ones."""
    replica = cluster.replica()
    replica.behind = asyncio.Event()

    async def catch_up() -> None:
        await eventually(lambda: replica.read_rounds == 1)
        await cluster.post("/cache/put", {"key": "k", "val": 0})
        replica.behind.set()

    catching_up = asyncio.create_task(catch_up())
    async with watch(cluster, "key=k") as stream:
        await catching_up
        assert (await stream.block())["id"] == f"1-{LAST_NUMBER}"
        await cluster.post("/cache/put", {"key": "k", "val": 1})
        assert await stream.told(1) == [("write", "k", 2)]


async def test_who_names_no_position_waits_for_a_leader(cluster, monkeypatch):
    """Goal: a browser is let in, since it would not come again after a refusal, and hears that the node is there."""
    monkeypatch.setattr(watching, "RETRY_S", 0.01)
    replica = cluster.replica()
    replica.unreadable = NoLeader("none")
    async with watch(cluster, "key=k") as stream:
        assert await stream.block() == {"retry": "1000", "": "heartbeat"}
        replica.unreadable = None
        block = await stream.block()
        while "event" not in block:
            block = await stream.block()

    assert block["event"] == "ready"


def test_a_position_from_before_a_restore_is_older_than_what_is_kept():
    """Goal: a restored group goes on at higher positions; whoever comes with one of before has missed something."""
    hub = Changes(FakeNode(applied_index=1_000_000), Counter())

    watcher = hub.watch(key="k", prefix="", since=(500, 0))

    (gap,) = watcher.take(10)
    assert (gap.reason, gap.position) == ("history", (1_000_000, LAST_NUMBER))
    assert not hub.is_ahead(watcher)


async def test_who_asks_for_more_than_is_kept_is_told_of_the_gap(cluster, monkeypatch):
    monkeypatch.setattr(changes, "HISTORY_MAX", 2)
    for number in range(4):
        await cluster.post("/cache/put", {"key": "k", "val": number})

    async with watch(cluster, "key=k&since=1") as stream:
        await stream.block()
        gap = await stream.block()
        await cluster.post("/cache/put", {"key": "k", "val": 9})
        assert await stream.told(1) == [("write", "k", 5)]
    async with watch(cluster, "key=k&since=3") as stream:
        await stream.block()
        assert await stream.told(2) == [("write", "k", 4), ("write", "k", 5)]

    assert (gap["event"], gap["data"]["reason"]) == ("gap", "history")
    assert gap["id"] == gap["data"]["position"] == f"4-{LAST_NUMBER}"
    assert cluster.metric("cache_watch_gaps_total") == 1


async def test_a_snapshot_makes_a_gap(cluster):
    async with watch(cluster, "key=k") as stream:
        await stream.block()
        hub(cluster)._on_restored(type("Meta", (), {"index": 90}))
        gap = await stream.block()

        assert (gap["event"], gap["data"]) == ("gap", {"reason": "snapshot", "position": f"90-{LAST_NUMBER}"})
    async with watch(cluster, "key=k&since=7") as stream:
        await stream.block()
        assert (await stream.block())["event"] == "gap"


async def test_a_slow_watcher_loses_what_it_has_not_taken_and_apply_goes_on(cluster, monkeypatch):
    """Goal: what waits is bounded, the loss is said, and what comes after it is told again."""
    monkeypatch.setattr(changes, "BUFFER_MAX", 3)
    watcher = hub(cluster).watch(key="k", prefix="", since=None)
    for number in range(5):
        await cluster.post("/cache/put", {"key": "k", "val": number})

    told = watcher.take(100)

    assert [type(each) for each in told] == [Gap, Change]
    assert (told[0].reason, told[0].position, told[1].position) == ("slow", (4, 0), (5, 0))
    assert cluster.metric("cache_watch_gaps_total") == 1
    hub(cluster).leave(watcher)


async def test_a_client_that_takes_nothing_is_let_go(cluster, monkeypatch, caplog):
    """Goal: a socket that is full holds up its own stream and nothing else, and puts no traceback into the log."""
    monkeypatch.setattr(events, "STALL_SECONDS_MAX", 0.2)
    key = "k" * 250
    with unread(cluster, f"/cache/watch?key={key}"):
        await eventually(lambda: len(hub(cluster)) == 1)

        async def written() -> bool:
            for _ in range(50):
                await cluster.post("/cache/put", {"key": key, "val": 1}, "node2")
            return len(hub(cluster)) == 0

        await eventually(written)
        await eventually(lambda: not cluster.clients["node1"].server.runner.server.connections)

    assert [record.getMessage() for record in caplog.records if record.name == "aiohttp.server"] == []


async def test_a_silent_stream_has_heartbeats(cluster, monkeypatch):
    monkeypatch.setattr(watching, "HEARTBEAT_SECONDS", 0.02)
    async with watch(cluster, "key=k") as stream:
        await stream.block()

        assert await stream.block() == {"": "heartbeat"}


async def test_a_client_that_goes_is_forgotten(cluster):
    async with watch(cluster, "key=k") as one, watch(cluster, "prefix=k") as other:
        await one.block()
        await other.block()
        assert cluster.metric("cache_watching") == 2

    await eventually(lambda: len(hub(cluster)) == 0)


@pytest.mark.parametrize(
    ("why", "reason"),
    [
        (Stopping, "stopping"),
        (StorageFailed, "storage_failed"),
        (NoLeader, "no_leader"),
        (NoQuorum, "no_quorum"),
    ],
)
async def test_a_node_that_can_tell_no_more_ends_its_streams(cluster, why, reason):
    async with watch(cluster, "key=k") as stream:
        await stream.block()
        await cluster.post("/cache/put", {"key": "k", "val": 1})
        cluster.replica().close(why("a test says so"))

        assert await stream.told(1) == [("write", "k", 1)]
        assert await stream.block() == {"event": "end", "data": {"reason": reason}}
        assert (await stream.block())["event"] == "closed"


@pytest.mark.parametrize("is_begun", [True, False])
async def test_a_stream_tells_that_its_node_stops(cluster, is_begun):
    """As it does whoever waits there, behind the last event: the client goes on elsewhere, from its position on."""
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


async def test_watchers_are_bounded(cluster, monkeypatch):
    monkeypatch.setattr(changes, "WATCHERS_MAX", 1)
    async with watch(cluster, "key=k") as stream:
        await stream.block()
        assert (await cluster.get("/cache/watch?key=k", status=429))["reason"] == "quota"


@pytest.mark.parametrize(
    "query", ["", "key=k&prefix=k", "key=", "key=k&since=x", "key=k&since=1-2-3", "key=k&since=-1"]
)
async def test_a_wish_that_cannot_be_is_refused(cluster, query):
    assert (await cluster.get(f"/cache/watch?{query}", status=400))["reason"] == "bad_request"


async def test_an_apply_costs_the_same_however_slow_the_watchers_are(monkeypatch):
    """Goal: nothing that a watcher does not take is kept beyond its bound, nor what nobody was handed yet."""
    for bound in ("BUFFER_MAX", "HISTORY_MAX", "UNDELIVERED_MAX"):
        monkeypatch.setattr(changes, bound, 10)
    hub = Changes(FakeNode(), Counter())
    watcher = hub.watch(key="k", prefix="", since=None)

    for index in range(1, 1000):
        hub._on_transitions([Quiet(index)])
        assert len(hub._undelivered) <= 10
    await eventually(lambda: not hub._undelivered)

    assert isinstance(watcher.take(1)[0], Gap)
    assert len(watcher._waiting) <= 10
    assert len(hub._history) == 10


async def test_a_watch_that_hears_news_and_is_cancelled_in_one_turn_ends():
    """Goal: a watch ends with its client, also where something happens just then."""
    hub = Changes(FakeNode(), Counter())
    watcher = hub.watch(key="k", prefix="", since=None)
    waiting = asyncio.create_task(watcher.wait_news(60))
    await asyncio.sleep(0)

    hub._on_transitions([Quiet(1)])
    await asyncio.sleep(0)
    assert watcher._news is not None and watcher._news.done()
    waiting.cancel()

    with pytest.raises(asyncio.CancelledError):
        await waiting


async def test_an_apply_costs_the_same_however_many_watch(monkeypatch):
    """500 watchers of everything, and 1,000 lines that change: not one is looked at before the turn is over, and
    then some thousand changes are handed out before others run."""
    offers: list[int] = []
    offer = Changes._offer
    monkeypatch.setattr(Changes, "_offer", lambda *offered: (offers.append(1), offer(*offered)))
    monkeypatch.setattr(changes.Watcher, "wants", None)
    hub = Changes(FakeNode(), Counter())
    watchers = [hub.watch(key=None, prefix="", since=None) for _ in range(500)]

    for number in range(1_000):
        hub._on_transitions([Quiet(1 + number // 500)])
    in_the_turn = len(offers)
    slices = []
    while hub._undelivered:
        before = len(offers)
        await asyncio.sleep(0)
        slices.append(len(offers) - before)

    assert in_the_turn == 0
    assert max(slices) <= changes.DELIVERED_PER_SLICE_MAX
    assert [len(watcher.take(10_000)) for watcher in watchers] == [1_000] * 500


async def test_who_joins_before_the_history_was_handed_out_is_told_of_it_once():
    hub = Changes(FakeNode(), Counter())
    first = hub.watch(key="k", prefix="", since=None)
    for index in range(1, 4):
        hub._on_transitions([Quiet(index)])

    late = hub.watch(key="k", prefix="", since=(1, LAST_NUMBER))
    await eventually(lambda: not hub._undelivered)

    assert [change.position for change in late.take(10)] == [(2, 0), (3, 0)]
    assert len(first.take(10)) == 3


class FakeNode:
    closed = None

    def __init__(self, applied_index: int = 0) -> None:
        self.applied_index = applied_index

    def subscribe(self, topic: str, callback: Any) -> Any:
        return lambda: None

    def status(self) -> Any:
        return type("Status", (), {"applied_index": self.applied_index})


class Quiet:
    """As much of a transition as keeping it needs."""

    key = "k"

    def __init__(self, index: int) -> None:
        self.index = index


async def test_changes_of_one_entry_are_counted_on_whatever_came_between():
    """Goal: every node counts alike, so a watcher goes on at another one in the middle of an entry."""
    hub = Changes(FakeNode(), Counter())
    watcher = hub.watch(key="k", prefix="", since=None)

    for run in ([Quiet(1), Quiet(1)], [Quiet(1)], [Quiet(2)]):
        hub._on_transitions(run)
    late = hub.watch(key="k", prefix="", since=(1, 1))
    await eventually(lambda: not hub._undelivered)

    assert [change.position for change in watcher.take(10)] == [(1, 0), (1, 1), (1, 2), (2, 0)]
    assert [change.position for change in late.take(10)] == [(1, 2), (2, 0)]


async def test_the_history_ends_in_the_middle_of_an_entry(monkeypatch):
    """Goal: who asks for as many changes as are kept gets them all, and who asks for more hears that it did."""
    for bound in ("BUFFER_MAX", "HISTORY_MAX"):
        monkeypatch.setattr(changes, bound, 3)
    node = FakeNode()
    hub = Changes(node, Counter())
    for node.applied_index in (1, 2):
        hub._on_transitions([Quiet(node.applied_index)] * 2)

    told = [hub.watch(key="k", prefix="", since=since).take(10) for since in ((1, 0), (0, LAST_NUMBER))]

    assert [each.position for each in told[0]] == [(1, 1), (2, 0), (2, 1)]
    assert [gap.reason for gap in told[1]] == ["history"]
