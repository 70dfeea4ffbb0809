"""RDB files: those that real servers wrote (see `samples`), and ours."""

import lzma
from functools import cache
from io import BytesIO
from random import Random

import pytest

from mufakat_server.services.protocols.redis.rdb import files, primitives
from mufakat_server.services.protocols.redis.rdb.dialects import Dialect
from mufakat_server.services.protocols.redis.rdb.errors import RdbError
from mufakat_server.services.protocols.redis.rdb.files import Record, Skipped, read_file, write_file
from mufakat_server.services.protocols.redis.rdb.payloads import decode
from mufakat_server.services.protocols.redis.rdb.values import ZERO_ID, Delivery
from tests.services.protocols.redis.rdb.random_values import random_values, stream_id
from tests.services.protocols.redis.rdb.samples import LATER_MS, PLAIN, RECORDED, STREAM_COMMANDS, TIMED, real_server
from tests.tiers import REDIS_7_4, needs_redis, needs_redis_7_4, seeds

SERVERS = ["redis-6.2", "redis-7.0", "redis-7.4", "redis-8.8", "valkey-9"]


class Pipe(BytesIO):
    def seekable(self):
        return False


@cache
def recorded(server):
    return lzma.decompress((RECORDED / f"{server}.rdb.xz").read_bytes())


def read(data, kind=BytesIO):
    return [*read_file(kind(data))]


def values_in(server):
    return {each.key: each.value for each in read(recorded(server)) if isinstance(each, Record)}


def written(records, **options):
    write_file(file := BytesIO(), records, Dialect(**options))
    return file.getvalue()


def random_records(seed, **options):
    values = enumerate(random_values(seed, **options))
    return [Record(n // 4, b"key %d" % n, value, LATER_MS if n % 3 else None) for n, value in values]


@pytest.mark.parametrize("server", SERVERS)
def test_the_file_of_a_real_server_has_the_values_that_it_was_given(server):
    expected, values = PLAIN | (TIMED if server >= "redis-7.4" else {}), values_in(server)
    assert {key: values[key] for key in expected} == expected
    assert read(recorded(server))[-1] == Record(3, b"expiring", b"value", LATER_MS)


@pytest.mark.parametrize("server", SERVERS)
def test_the_file_of_a_real_server_has_a_stream_with_its_groups(server):
    stream = values_in(server)[b"stream"]
    added = {
        stream_id(*map(int, text.split("-"))): tuple(w if isinstance(w, bytes) else str(w).encode() for w in words)
        for name, key, text, *words in STREAM_COMMANDS
        if (name, key) == ("XADD", "stream") and text not in ("1-500", "9-0")
    }
    assert [*stream.entries.items()] == [*added.items()]
    assert (stream.deleted_id, stream.added) == ((ZERO_ID, 119) if server == "redis-6.2" else (stream_id(9, 0), 121))
    workers = stream.groups[b"workers"]
    assert (workers.last_id, workers.read) == (stream_id(2, 0), None if server == "redis-6.2" else 4)
    assert [each.consumer for each in workers.pending.values()] == [b"bob", b"ann", b"ann", b"bob"]
    assert workers.pending[stream_id(1, 0)] == Delivery(b"bob", 1234, 70)
    new = workers.consumers[b"new"]
    assert new.active_ms == (-1 if server >= "redis-7.4" else new.seen_ms)


def test_what_only_redis_8_has_is_reported_or_converted():
    assert {each for each in read(recorded("redis-8.8")) if isinstance(each, Skipped)} == {
        Skipped(0, None, "a library of functions"),
        Skipped(0, b"array", "an array of Redis 8"),
        Skipped(0, b"vectors", "a value of the module type vectorset"),
    }
    group = values_in("redis-8.8")[b"released"].groups[b"workers"]
    assert ([*group.pending.values()], [*group.consumers]) == ([Delivery(b"", 0, 1)], [b"ann", b""])


def test_rare_records_are_read_and_a_checksum_of_zero_is_not_checked():
    module = b"\x81" + (1 << 58).to_bytes(8) + b"\x02\x02\x03abcd\x04abcdefgh\x05\x01a\x00"
    data = b"\xf7" + module + b"\xf4\x01\x02\x03\xf3\x01abcd\x01\x05\x00\x01\x01e\x00\xfd\x02\0\0\0\x00\x01k\x01v\xff"
    assert read(b"REDIS0013" + data + bytes(8)) == [
        Skipped(0, None, "data of the module type BAAAAAAAA"),
        Skipped(0, None, "a module's metadata of a key"),
        Record(0, b"k", b"v", 2000),
    ]


@seeds(3, 102)
@pytest.mark.parametrize("block_bytes", [7, 1 << 20])
def test_a_file_holds_its_records_exactly(seed, block_bytes, monkeypatch):
    for module in (files, primitives):
        monkeypatch.setattr(module, "BLOCK_BYTES", block_bytes)
    records = random_records(seed)
    assert read(written(records)) == records == read(written(records, valkey_hashes=True), Pipe)


def test_a_file_has_the_lowest_version_that_holds_its_records():
    values = values_in("redis-7.4")

    def header(key, **options):
        return written([Record(0, key, values[key]), Record(0, b"last", b"")], **options)[:9]

    assert written([])[:9] == header(b"plain stream") == header(b"hash", valkey_hashes=True) == b"REDIS0009"
    assert (header(b"stream"), header(b"stream", plain_streams=True)) == (b"REDIS0011", b"REDIS0009")
    assert (header(b"timed hash"), header(b"timed hash", valkey_hashes=True)) == (b"REDIS0012", b"VALKEY080")


@pytest.mark.parametrize("kind", [BytesIO, Pipe])
def test_a_truncated_or_extended_file_is_rejected(kind):
    data = written(random_records(1, count_max=3))
    for size in range(len(data)):
        with pytest.raises(RdbError, match="ends too early") as caught:
            read(data[:size], kind)
        assert caught.value.offset <= size
    with pytest.raises(RdbError, match=rf"append-only file \(at byte {len(data)}\)"):
        read(data + b"*1\r\n", kind)
    with pytest.raises(RdbError, match="not an RDB file"):
        read(b"*1\r\n$4\r\nPING\r\n", kind)


@pytest.mark.parametrize("block_bytes", [7, 1 << 20])
def test_only_the_end_mark_of_a_transfer_may_follow_the_checksum(block_bytes, monkeypatch):
    monkeypatch.setattr(primitives, "BLOCK_BYTES", block_bytes)
    records, mark = [Record(0, b"key", b"value")], b"0123456789abcdef0123" * 2

    assert read(written(records) + mark) == records
    for rest in (mark[1:], mark + b"0", mark + b"*1\r\n", b"*1\r\n$4\r\nPING\r\n".ljust(40)):
        with pytest.raises(RdbError, match="more data follows"):
            read(written(records) + rest)


@seeds(1, 50)
@pytest.mark.parametrize("server", SERVERS)
def test_a_damaged_file_is_rejected(server, seed):
    random = Random(seed)
    for _ in range(20):
        data = bytearray(recorded(server))
        data[random.randrange(len(data))] ^= random.randrange(1, 256)
        with pytest.raises(RdbError):
            read(bytes(data))


@pytest.mark.parametrize(
    ("program", "source"),
    [
        pytest.param("redis-server", "redis-6.2", marks=needs_redis, id="7.0"),
        pytest.param(REDIS_7_4, "redis-7.4", marks=needs_redis_7_4, id="7.4"),
    ],
)
def test_a_real_server_loads_our_file(program, source, tmp_path):
    # Later servers cannot read the largest entry; see `packed.DISPUTED_LENGTHS`.
    values = values_in(source)
    values[b"stream"].entries.popitem()
    if program == REDIS_7_4:
        values |= {b"%d %d" % (seed, n): value for seed in range(20) for n, value in enumerate(random_values(seed))}
    (tmp_path / "dump.rdb").write_bytes(written(Record(0, key, value, LATER_MS) for key, value in values.items()))
    with real_server(program, tmp_path) as client:
        assert {key: decode(client.dump(key)) for key in client.keys()} == values  # noqa: SIM118 - not a dict
        assert client.pexpiretime("list") == LATER_MS
