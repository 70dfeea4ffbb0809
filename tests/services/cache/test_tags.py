"""Tests the routes, sweep steps, counts and cost of tag invalidation. `test_machine_random.py` covers its results."""

import pytest

from mufakat_server.services.base.replicated.envelope import encode_command, fingerprint
from mufakat_server.services.cache.replicated import expiry_and_invalidation
from mufakat_server.services.cache.replicated.commands import Delete, Invalidate, Put
from mufakat_server.services.cache.replicated.expiry_and_invalidation import INVALIDATED_TOPIC
from tests.services.cache.tools import MISS, NODES, Log


def put(key: str, *tags: str, node: str = "node1", ttl_ms: int | None = None) -> Put:
    return Put(key, b"1", node, ttl_ms, tags=tags)


async def test_invalidation_removes_the_lines_on_every_node(cluster):
    await cluster.post("/cache/put", {"key": "a", "val": 1, "tags": ["users", "eu"]})
    await cluster.post("/cache/write", {"key": "b", "value": 1, "tags": ["users"]}, "node2")
    await cluster.post("/cache/mput", {"items": [{"key": "c", "val": 1, "tags": ["eu"]}, {"key": "d", "val": 1}]})
    for node in NODES:
        await cluster.post("/cache/mget", {"keys": ["a", "b", "c", "d"]}, node)
    index = cluster.log.index

    answer = await cluster.post("/cache/invalidate", {"tag": "users"}, "node3")

    assert answer == {"ok": True, "invalidated": 2}
    assert cluster.log.index == index + 1
    for node in NODES:
        items = (await cluster.post("/cache/mget", {"keys": ["a", "b", "c", "d"]}, node))["items"]
        assert [item["hit"] for item in items] == [False, False, True, True]
        assert [item["source"] for item in items[2:]] == ["local", "local"]
    assert cluster.metric("cache_invalidated_total", "node2") == 2
    assert cluster.metric("cache_tags") == 1


async def test_a_value_that_another_tag_removed_does_not_count_again(cluster, monkeypatch):
    """This holds even if the line is not swept yet. A stored request without `exact` still matches its key."""
    monkeypatch.setattr(expiry_and_invalidation, "SWEPT_PER_ENTRY_MAX", 0)
    key = {"headers": {"Idempotency-Key": "k"}}
    await cluster.post("/cache/put", {"key": "a", "val": 1, "tags": ["s", "t"]})
    stored = Invalidate("s")
    cluster.log.commit(encode_command(stored, idempotency_key="k", fingerprint=fingerprint(stored)))

    again = await cluster.post("/cache/invalidate", {"tag": "s"}, **key)
    other = await cluster.post("/cache/invalidate", {"tag": "t"})

    assert (again["invalidated"], again["replayed"]) == (1, True)
    assert other["invalidated"] == 0


async def test_no_node_serves_a_line_that_is_not_swept_yet(cluster, monkeypatch):
    """A local hit checks the line's tags. A miss takes a log entry, because only a fill waits for the holders."""
    monkeypatch.setattr(expiry_and_invalidation, "SWEPT_PER_ENTRY_MAX", 0)
    for number in range(5):
        await cluster.post("/cache/put", {"key": f"k{number}", "val": 1, "tags": ["t"]})
    cluster.log.time_ms += 100_000

    await cluster.post("/cache/invalidate", {"tag": "t"}, "node2")

    assert await cluster.post("/cache/get", {"key": "k4"}, "node2") == MISS
    assert cluster.log.index == 7
    assert (await cluster.get("/cache/lines"))["lines"] == []
    assert await cluster.get("/cache/line?key=k0") == {"ok": False, "reason": "not_found"}
    assert await cluster.get("/cache/read?key=k0") == {"ok": False, "reason": "not_found"}
    assert await cluster.post("/cache/get", {"key": "k1", "stale_ok": True}) == {**MISS, "stale": True}
    items = (await cluster.post("/cache/mget", {"keys": ["k2", "k3"]}))["items"]
    assert [item["hit"] for item in items] == [False, False]


@pytest.mark.parametrize(("exact", "most", "count"), [(True, 9, 1), (True, 3, 4), (False, 9, 4)])
def test_exact_count_omits_expired_and_already_invalidated_lines(monkeypatch, exact, most, count):
    """The count is inexact if the tag has too many lines, or if a stored entry lacks `exact`."""
    monkeypatch.setattr(expiry_and_invalidation, "SWEPT_PER_ENTRY_MAX", 0)
    monkeypatch.setattr(expiry_and_invalidation, "COUNTED_MAX", most)
    log = Log()
    for command in (put("a", "s", "t"), put("b", "t", "s"), put("c", "t", ttl_ms=1_000), put("d", "t")):
        log.apply(command)
    log.apply(Invalidate("s"))

    answer = log.apply(Invalidate("t", exact), 1_000)

    (told,) = [body for topic, body in log.events if topic == INVALIDATED_TOPIC]
    assert answer["invalidated"] == told.lines == count


def test_sweep_continues_with_every_entry_until_it_is_done(monkeypatch):
    monkeypatch.setattr(expiry_and_invalidation, "SWEPT_PER_ENTRY_MAX", 2)
    log = Log()
    for number in range(9):
        log.apply(put(f"k{number}", "t"))
    log.apply(Invalidate("t"))
    assert log.machine.next_due_ms() == log.time_ms

    swept = []
    while log.machine.next_due_ms() is not None:
        log.advance(0)
        swept.append(len(log.transitions))

    assert swept == [2, 2, 2, 1]
    assert log.machine.store.statistics().lines == log.machine.store.statistics().tags == 0


class CountedList(list):
    """A list that counts the accesses to its items."""

    looked_at = 0

    def __getitem__(self, place):
        self.looked_at += 1
        return super().__getitem__(place)

    def __iter__(self):
        for each in super().__iter__():
            self.looked_at += 1
            yield each


def test_a_line_is_found_among_many_dead_generations_of_its_tag(monkeypatch):
    """The tag is used and invalidated repeatedly without a sweep. No command may scan all earlier generations."""
    monkeypatch.setattr(expiry_and_invalidation, "SWEPT_PER_ENTRY_MAX", 0)
    log = Log()
    for number in range(300):
        log.apply(put(f"k{number}", "t"))
        log.apply(Invalidate("t"))
    generations = log.machine.store.tags._dead_of["t"] = CountedList(log.machine.store.tags._dead_of["t"])

    log.apply(put("k150", "t"))
    log.apply(Delete("k200"))

    assert log.machine.store.line("k150").value == b"1"
    assert log.machine.store.line("k151") is None
    assert generations.looked_at < 100
