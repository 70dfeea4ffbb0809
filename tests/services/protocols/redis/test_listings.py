"""Tests that a listing of keys shows one state, although other clients change keys at the same time."""

import asyncio

import pytest

from mufakat_server.services.cache.replicated import expiry_and_invalidation
from mufakat_server.services.cache.replicated.commands import ConditionalWrite, Invalidate, Put, PutMany
from mufakat_server.services.protocols.redis.commands import keyspace

COUNT_AND_WRITE = "local n = #redis.call('keys', 'a:*') redis.call('set', 'count', n) return n"


@pytest.mark.parametrize("change", ["rename", "snapshot", "tag"])
async def test_keys_follows_a_change_between_two_pages(redis, client, monkeypatch, change):
    log, page, names = redis.cluster.log, keyspace._page, [f"k{n:04}" for n in range(1500)]
    log.apply(PutMany(tuple((name, b"1", None, None, ("t",)) for name in names), "node2"))
    rename = ConditionalWrite((), (("a", b"1", None, (), False), (names[0], None, None, (), False)), "node2")

    def intrude():
        if change == "snapshot":
            with redis.cluster.replica().behind_a_snapshot():
                log.apply(rename)
        else:
            log.apply(rename if change == "rename" else Invalidate("t"))

    def first_page(*arguments):
        monkeypatch.setattr(keyspace, "_page", page)
        asyncio.get_running_loop().call_soon(intrude)
        return page(*arguments)

    monkeypatch.setattr(keyspace, "_page", first_page)
    monkeypatch.setattr(expiry_and_invalidation, "SWEPT_PER_ENTRY_MAX", 10)

    assert [key.decode() for key in await client("KEYS", "*")] == ([] if change == "tag" else ["a", *names[1:]])


async def test_a_listing_includes_a_key_whose_entry_was_not_applied_yet(redis, client):
    redis.cluster.replica().before_append = lambda: redis.cluster.log.apply(Put("a:1", b"1", "node2"))

    assert await client("EVAL", COUNT_AND_WRITE, 0) == 1


@pytest.mark.long
async def test_scan_in_a_script_returns_pages_that_can_be_unpacked(redis, client):
    redis.cluster.log.apply(PutMany(tuple((f"a:{n}", b"1", None, None) for n in range(2500)), "node2"))
    script = """
        redis.call('mset', 'a:new', 1, 'b', 1)
        local at, pages, deleted = '0', 0, 0
        repeat
            local page = redis.call('scan', at, 'match', 'a:*')
            at, pages, deleted = page[1], pages + 1, deleted + redis.call('del', unpack(page[2]))
        until at == '0'
        return {pages, deleted, redis.call('keys', '*'), redis.call('dbsize')}
    """

    assert await client("EVAL", script, 0) == [3, 2501, [b"b"], 1]
