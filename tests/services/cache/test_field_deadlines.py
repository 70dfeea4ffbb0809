"""Tests the index of the hashes that have expiring fields."""

from random import Random

from mufakat_server.services.cache.replicated.collection import Collection
from mufakat_server.services.cache.replicated.directory import Directories
from mufakat_server.services.cache.replicated.eviction_policies import PINNED
from mufakat_server.services.cache.replicated.layouts import HASH, TIMED_HASH, expiry_elements, timed_key
from mufakat_server.services.cache.replicated.line import Line
from mufakat_server.services.cache.replicated.tables.lru_order import RecentLines


def hash_with(deadline_ms, kind=TIMED_HASH):
    elements = {timed_key(b"f"): b"v", **(expiry_elements(b"f", deadline_ms) if deadline_ms else {})}
    return Collection(kind).splice(0, 0, [*elements], [*elements.values()])


def test_index_follows_the_lines():
    random, lines, deadlines, empty = Random(1), RecentLines(), {}, Directories().empty

    for index in range(1, 500):
        key, deadline_ms = random.choice("abcde"), random.choice([0, 0, 1, 2, 3, 4])
        value = hash_with(deadline_ms) if deadline_ms else random.choice([b"1", hash_with(0), hash_with(0, HASH)])
        tags, before = random.choice([(), ("tag",)]), lines.pinned.get(key)
        if before is not None and random.random() < 0.2:
            lines.remove(before)
            deadline_ms = 0
        else:
            lines.put(Line(key, value, index, index, None, None, empty, tags, category=PINNED), before)
        deadlines[key] = deadline_ms

        expected = sorted((each, key) for key, each in deadlines.items() if 0 < each <= 3)
        assert [key for _, key in expected] == [*lines.field_deadlines.due(3)]
