"""Tests the LZF decoder against generated items, and against the compressor of a real Redis."""

from random import Random

import pytest

from mufakat_server.services.protocols.redis.rdb import lzf
from mufakat_server.services.protocols.redis.rdb.meter import UNMETERED, Meter
from mufakat_server.services.protocols.redis.rdb.payloads import decode
from tests.services.protocols.redis.rdb.samples import real_server
from tests.tiers import needs_redis, seeds


@pytest.fixture(params=[lzf.decompress, lzf.decode])
def decompress(request):
    return request.param


def random_items(random: Random, count: int) -> tuple[bytes, bytes]:
    """Returns compressed data and its meaning, which is built byte by byte."""
    data, plain = bytearray(), bytearray()
    for _ in range(count):
        if not plain or random.random() < 0.3:
            literal = random.randbytes(random.randint(1, 32))
            data += bytes([len(literal) - 1]) + literal
            plain += literal
            continue
        length = random.choice((3, 8, 9, 264, random.randint(3, 264)))
        distance = min(len(plain), random.choice((1, length - 1, length, 8192, random.randint(1, 8192))))
        high, low = divmod(distance - 1, 256)
        data += bytes([(length - 2) << 5 | high, low] if length < 9 else [0xE0 | high, length - 9, low])
        for _ in range(length):
            plain.append(plain[-distance])
    return bytes(data), bytes(plain)


@seeds(10, 500)
def test_all_kinds_of_items_are_decoded(decompress, seed):
    random = Random(seed)
    data, plain = random_items(random, random.choice((1, 30, 1500)))

    assert decompress(data, len(plain), UNMETERED) == plain


@seeds(10, 500)
def test_truncated_data_and_a_wrong_size_are_rejected(decompress, seed):
    data, plain = random_items(Random(seed), 12)
    wrong = [(data[:cut], len(plain)) for cut in range(len(data))]
    wrong += [(data, len(plain) - 1), (data, len(plain) + 1), (data + b"\0", len(plain)), (data + b"\0a", len(plain))]

    assert {decompress(each, size, UNMETERED) for each, size in wrong} == {None}


@pytest.mark.parametrize(
    ("data", "size"), [(b"\x20\x00", 3), (b"\x00a\x20\x01", 4), (b"\x02abc\x20\x05", 6), (b"\x02ab", 2)]
)
def test_an_item_that_reaches_outside_the_data_is_rejected(decompress, data, size):
    assert decompress(data, size, UNMETERED) is None


def test_decoding_stops_soon_after_the_announced_size():
    slices = []

    class Counter(Meter):
        def decode(self, size: int) -> None:
            slices.append(size)

    assert lzf.decode(b"\x00a" + b"\xe0\xff\x00" * 100_000, 1000, Counter()) is None
    assert slices == [lzf.SLICE_BYTES]


@needs_redis
@seeds(2, 50)
def test_strings_that_redis_has_compressed_are_decoded(seed, tmp_path):
    random = Random(seed)
    with real_server("redis-server", tmp_path) as real:
        for _ in range(20):
            _, plain = random_items(random, random.choice((30, 1500)))
            real.set("key", plain)
            payload = real.dump("key")
            assert payload[1] == 0xC3 and decode(payload) == plain
