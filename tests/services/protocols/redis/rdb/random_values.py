"""Generates values of every type, with the sizes and numbers at which encodings change."""

from math import inf
from random import Random

from mufakat_server.services.protocols.redis.rdb.values import (
    ZERO_ID,
    Consumer,
    Delivery,
    Group,
    Hash,
    SortedSet,
    Stream,
)
from tests.services.protocols.redis.rdb.samples import LATER_MS, NUMBERS


def stream_id(ms, sequence):
    return ms.to_bytes(8) + sequence.to_bytes(8)


def _string(random):
    size = random.choice((0, 1, 3, 3, 63, 64, 130))
    return random.choice(NUMBERS) if random.random() < 0.2 else random.randbytes(size)


def _stream(random, count):
    parts = (0, 1, 127, 128, 2**15, 2**31, 2**63, 2**64 - 1)
    ids = sorted({stream_id(random.choice(parts), random.choice((*parts, n))) for n in range(count)} - {ZERO_ID})
    names = [_string(random) for _ in range(3)]
    entries = {
        each: tuple(text for name in names[: random.randint(1, 3)] for text in (name, _string(random)))
        for each in ids
        if random.random() < 0.9
    }
    ids = ids or [ZERO_ID]
    stream = Stream(entries, ids[-1], random.choice((ZERO_ID, ids[0])), len(entries) + random.choice((0, 0, 5)))
    for name in names[: random.randint(0, 2)]:
        consumers = {each: Consumer(1000, random.choice((1000, 900, -1))) for each in names[random.randint(0, 2) :]}
        pending = {each: Delivery(random.choice([*consumers]), 500, random.choice((1, 2**40))) for each in ids[:5]}
        stream.groups[name] = Group(random.choice(ids), random.choice((None, 0, len(entries))), consumers, pending)
    return stream


def random_values(seed, count_max=200):
    """Returns one value of each type."""
    random = Random(seed)
    strings = [_string(random) for _ in range(random.choice((1, 3, count_max)))]
    scores = (0.0, -0.0, 1.0, -inf, inf, 5e-324, random.uniform(-1e9, 1e9))
    fields = {field: _string(random) for field in strings}
    return [
        _string(random),
        strings,
        set(strings),
        SortedSet({member: random.choice(scores) for member in strings}),
        Hash(fields),
        Hash(fields, {field: LATER_MS + random.choice((0, 1, 2**35)) for field in strings[::2]}),
        _stream(random, random.choice((0, 3, count_max))),
    ]
