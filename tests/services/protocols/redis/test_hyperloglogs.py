"""Tests HyperLogLogs: their stored form, damaged values, and the size of a write."""

from hashlib import sha1
from random import Random

import pytest

from mufakat_server.services.protocols.redis.datatypes import hyperloglog
from mufakat_server.services.protocols.redis.datatypes.hyperloglog import DENSE_HEADER, REGISTERS, SPARSE_HEADER
from mufakat_server.services.protocols.redis.staging.changes import StagedChanges
from mufakat_server.services.protocols.redis.table import COMMANDS
from tests.services.protocols.redis.large_commands import names
from tests.services.protocols.redis.real_redis import redis_server
from tests.tiers import needs_redis

#: From Redis 7.4: the number of elements, their count, and the start of the value's SHA-1.
RECORDED = [
    (0, 0, "e2c2a4d6f667"),
    (3, 3, "2d9472e86250"),
    (100, 100, "e25110c85922"),
    (1500, 1503, "4400c716715e"),
    (5000, 4977, "71497ff32259"),
]


def adding(elements, at_once):
    return [("PFADD", "p", *elements[at : at + at_once]) for at in range(0, len(elements) + 1, at_once)]


@pytest.mark.parametrize("at_once", [pytest.param(8, marks=pytest.mark.long), 5000])
@pytest.mark.parametrize(("added", "count", "digest"), RECORDED)
async def test_the_value_and_the_count_are_those_of_redis(client, other, added, count, digest, at_once):
    await client.together(*adding(names(added), at_once))

    assert await other("PFCOUNT", "p") == count
    assert sha1(await other("GET", "p")).hexdigest()[:12] == digest
    assert await other("PFADD", "p", *names(added)[-5:]) == await other("PFADD", "p", *names(added)) == 0
    assert await other("TYPE", "p") == "string"


@needs_redis
@pytest.mark.parametrize("added", [300, 3000])
@pytest.mark.parametrize("step", [1, -1], ids=["to Redis", "from Redis"])
async def test_a_copied_value_continues_to_count(client, tmp_path, added, step):
    async with redis_server(tmp_path) as connect:
        source, target = [client, await connect()][::step]
        await source.together(("PFADD", "p", *names(added)), ("PFCOUNT", "p"))
        await target("SET", "p", await source("GET", "p"))
        commands = ("PFCOUNT", "p"), *adding(names(added - 20, added + 40), 2), ("PFCOUNT", "p")

        assert await target.together(*commands) == await source.together(*commands)


@pytest.mark.parametrize("seed", range(3))
def test_raising_single_registers_equals_a_list_of_registers(seed):
    random, registers, body = Random(seed), bytearray(REGISTERS), b"\x7f\xff"
    for _ in range(300):
        index, rank = random.choice([0, 200, 320]) + random.randint(-12, 12), random.choice([1, 1, 1, 2, 32])
        body = hyperloglog.raise_sparse(body, index % REGISTERS, rank)
        registers[index] = max(rank, registers[index])

        assert hyperloglog.decode(SPARSE_HEADER + body) == registers


def test_a_union_has_the_higher_rank_of_each_register():
    first, second = (bytes(Random(seed).choices(range(64), k=REGISTERS)) for seed in (1, 2))

    assert hyperloglog.union(first, second) == bytes(map(max, first, second, strict=False))


def test_a_rank_above_32_needs_the_dense_encoding():
    registers = bytes(REGISTERS - 1) + bytes([33])
    value = hyperloglog.encode(registers, is_dense=False)

    assert value.startswith(DENSE_HEADER)
    assert hyperloglog.decode(value) == registers


@pytest.mark.parametrize(
    ("value", "error"),
    [
        *(
            (value, "WRONGTYPE Key is not a valid HyperLogLog string value.")
            for value in (b"", b"HYLL\1", b"HYLL\2" + bytes(13), DENSE_HEADER + bytes(12287), b"x" * 12304)
        ),
        *(
            (SPARSE_HEADER + body, "INVALIDOBJ Corrupted HLL object detected")
            for body in (b"", b"\x7f", b"\x7f\xfe", b"\x7f\xff\x80", b"\x7f\xff\x40", b"\x7f\xff" * 20_000)
        ),
    ],
    ids=lambda each: str(len(each)),
)
async def test_a_damaged_value_is_rejected_and_kept(client, value, error):
    await client("SET", "p", value)

    for command in ("PFADD p a", "PFCOUNT p", "PFCOUNT q p", "PFMERGE q p", "PFMERGE p"):
        assert await client(*command.split()) == error
    assert await client("MGET", "p", "q") == [value, None]


@pytest.mark.parametrize("rank", [50, 51, 63])
async def test_the_count_of_full_registers_is_a_64_bit_integer(client, rank):
    await client("SET", "p", hyperloglog.encode(bytes([rank]) * REGISTERS, is_dense=True))

    assert await client("PFCOUNT", "p") == 2**63 - 1


async def test_a_small_change_of_a_dense_value_replicates_only_a_page(redis, client):
    await client.together(("PFADD", "p", *names(3000)), ("PFADD", "p", *"abcd"))
    row = redis.cluster.log.nodes[0].machine.inner.store.line_at("p", 0)
    staged = StagedChanges(
        redis.cluster.hosts["node1"], {"p": row}.get, now_ms=0, interpreter=None, find_script=None, subscribers=None
    )
    staged.begin()

    assert COMMANDS[b"PFADD"].on_staged(staged, [b"PFADD", b"p", b"new"]) == 1
    assert len(staged.changes["p"].value) < 600
