"""Tests that a cursor of `SCAN` contains its position, so that every node can continue a scan."""

from itertools import count, cycle
from random import Random
from zlib import crc32

import pytest

from mufakat_server.services.cache.databases import key_in, name_in
from mufakat_server.services.cache.replicated.commands import Delete, Put
from mufakat_server.services.protocols.redis.commands import keyspace
from mufakat_server.services.protocols.redis.commands.keyspace import CURSOR_BASE, ranges_of, scan_page
from tests.services.cache.tools import NODES, Log, copy
from tests.tiers import seeds

#: Two keys with the same checksum.
TWINS = ("plumless", "buckeroo")
#: Prefixes of plain and of escaped names. The last one ends within a character.
PREFIXES = (b"", b"a", b"ab", b"\x10", b"\xff", b"%", "é".encode(), "é".encode()[:1])


def filled(names):
    log = Log()
    for name in names:
        log.apply(Put(name, b"1", "node1"))
    return log


def pages_of(store, database, prefix, page_size):
    cursor, pages = 0, []
    while cursor or not pages:
        cursor, page = scan_page(store, ranges_of(database, (b"",), prefix), cursor, page_size)
        pages.append(page)
    return pages


async def test_a_scan_returns_each_key_once_while_the_nodes_alternate(redis, client):
    keys = [b"key%d" % number for number in range(100)]
    await client("MSET", *(word for key in keys for word in (key, 1)))
    clients = cycle([await redis.connect(node) for node in NODES])
    cursor, found = b"0", []
    for _ in range(10):
        reply = await next(clients)("SCAN", cursor)
        assert await next(clients)("SCAN", cursor) == reply, "a cursor can be used twice"
        cursor = reply[0]
        assert int(cursor) < 2**53
        found += reply[1]
    assert (cursor, sorted(found)) == (b"0", sorted(keys))


@pytest.mark.parametrize("cursor", [1, 2**47, CURSOR_BASE + 2**32, 2**64 - 1])
async def test_an_unknown_cursor_restarts_the_scan(client, cursor):
    await client("MSET", "a", 1, "b", 1, "c", 1)
    assert await client("SCAN", cursor) == [b"0", [b"a", b"b", b"c"]]


@pytest.mark.parametrize("ordered_max", [0, 100])
def test_keys_with_the_same_checksum_are_in_one_page(monkeypatch, ordered_max):
    monkeypatch.setattr(keyspace, "ORDERED_MAX", ordered_max)
    assert len({crc32(name.encode()) for name in TWINS}) == 1
    log = filled([*TWINS, "a", "b", "c"])
    assert sorted(pages_of(log.machine.store, 0, b"", 1)) == [["a"], ["b"], sorted(TWINS), ["c"]]
    log.apply(Delete(TWINS[1]))
    assert sorted(pages_of(log.machine.store, 0, b"", 1)) == [["a"], ["b"], ["c"], [TWINS[0]]]


def test_other_keys_add_no_calls_to_the_scan_of_a_few_keys(monkeypatch):
    monkeypatch.setattr(keyspace, "ORDERED_MAX", 20)
    monkeypatch.setattr(keyspace, "SCANNED_MAX", 100)
    groups = {"other": 1000, "few": 20, "some": 30, name_in(1, b""): 20}
    store = filled(f"{prefix}{number}" for prefix, size in groups.items() for number in range(size)).machine.store
    assert [len(page) for page in pages_of(store, 0, b"few", 10)] == [10, 10]
    assert [len(page) for page in pages_of(store, 1, b"", 10)] == [10, 10]
    assert [len(page) for page in pages_of(store, 0, b"some", 30)] == [30]
    # These keys are too many to order in each call, so each call examines `SCANNED_MAX` of all keys.
    pages = pages_of(store, 0, b"some", 10)
    assert (len(pages), sum(map(len, pages))) == (11, 30)


@seeds(3, nightly=37)
def test_a_scan_ends_and_misses_no_key_while_keys_change_and_replicas_alternate(monkeypatch, seed):
    random, numbers = Random(seed), count()
    monkeypatch.setattr(keyspace, "SCANNED_MAX", 25)

    def new_name():
        return name_in(random.choice((0, 0, 1, 10)), random.choice(PREFIXES) + b"%d" % next(numbers))

    def wanted(names):
        return [name for name in names if key_in(name)[0] == database and key_in(name)[1].startswith(prefix)]

    database, prefix = random.choice((0, 0, 1)), PREFIXES[seed % len(PREFIXES)]
    present = [*TWINS, *(new_name() for _ in range(200))]
    log, lasting, found, cursor = filled(present), set(present), [], 0
    for _ in range(300):
        # A scan may change between its two methods at any call.
        monkeypatch.setattr(keyspace, "ORDERED_MAX", random.choice((0, 1000)))
        replica = copy(log.machine) if random.random() < 0.2 else log.machine
        cursor, page = scan_page(replica.store, ranges_of(database, (b"",), prefix), cursor, random.randint(1, 8))
        assert set(page) <= set(present)
        found += page
        if not cursor:
            break
        for _ in range(random.randrange(6)):
            removed = present.pop(random.randrange(len(present)))
            lasting.discard(removed)
            present.append(new_name())
            log.apply(Delete(removed))
            log.apply(Put(present[-1], b"1", "node1"))
    assert cursor == 0
    assert len(found) == len(set(found))
    assert set(wanted(lasting)) <= set(found)
    assert {key_in(name)[0] for name in found} <= {database}
    assert sorted(name for _, name in log.machine.store.by_checksum.starting_at(0)) == sorted(present)
