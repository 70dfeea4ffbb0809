"""Tests what Redis clients see of a full cache: the policies, their locks, and the reserve for workers."""

import asyncio

import pytest

from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.cache.replicated.eviction_policies import POLICIES
from mufakat_server.services.simulation.world import mufakat_world
from tests.helpers import eventually
from tests.monitoring import actions
from tests.services.protocols.redis.tools import RedisClient, Refused


async def configure(redis, client, policy, **limits):
    redis.cluster.log.apply(SetLimits(tuple(limits.items())))
    assert await client("CONFIG", "SET", "maxmemory-policy", policy) == "OK"


async def write_pages(client):
    for number in range(40):
        await client("SETEX", f"page:{number}", 3600, "page")


async def fill_with(client, words):
    """Repeats a command with ever smaller values until it gets OOM. Replaces `#` by a number and `$` by the value."""
    number = 0
    for size in (20_000, 2_000, 200, 1):
        reply = None
        while not isinstance(reply, Refused):
            number += 1
            reply = await client(*words.replace("#", str(number)).replace("$", "x" * size).split())
        assert reply.startswith("OOM")


@pytest.mark.long
@pytest.mark.parametrize("policy", POLICIES)
async def test_all_nodes_report_the_policy_in_force(redis, client, other, policy):
    await configure(redis, client, policy.upper(), bytes_max=5_000_000)

    shown = policy.replace("copies-lru", "noeviction")
    assert f"maxmemory:5000000\r\nmaxmemory_policy:{shown}\r\n".encode() in await other("INFO", "memory")
    assert await other("CONFIG", "GET", "maxmemory-policy") == [b"maxmemory-policy", shown.encode()]


async def test_unknown_policy_leaves_the_default_whose_name_symfony_accepts(client):
    assert "must be one of" in await client("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu")
    assert b"maxmemory_policy:noeviction\r\nmufakat_evicts:cached copies" in await client("INFO")


@pytest.mark.parametrize(
    ("command", "kept"),
    [
        ("GET k", ""),
        ("SETNX k 2", ""),
        ("SET k 1 EX 60", "k"),
        ("SET k 2 KEEPTTL", "k"),
        ("INCR k", "k"),
        ("APPEND k 2", "k"),
        ("EXPIRE k 60", "k"),
        ("GETEX k EX 60", "k"),
        ("PERSIST k", "k"),
        ("RENAME k k2", "k2"),
        ("COPY k k2", "k2"),
        ("SWAPDB 0 1; SWAPDB 0 1", "k"),
    ],
)
async def test_default_policy_keeps_a_copy_once_a_redis_client_has_written_it(redis, client, command, kept):
    redis.cluster.log.apply(SetLimits((("lines_max", 8),)))
    await redis.cluster.post("/cache/put", {"key": "k", "val": 1, "ttl": 60, "tags": ["tag"], "evictable": True})
    for words in command.split("; "):
        await client(*words.split())

    for number in range(8):
        await redis.cluster.post("/cache/put", {"key": f"page:{number}", "val": 1, "evictable": True})

    assert await client("KEYS", "k*") == kept.encode().split()


async def test_default_policy_evicts_copies_for_redis_clients_and_then_rejects_their_writes(redis, client):
    redis.cluster.log.apply(SetLimits((("lines_max", 16),)))
    items = [{"key": f"copy:{number}", "val": 1, "evictable": True} for number in range(16)]
    await redis.cluster.post("/cache/mput", {"items": items})

    replies = [await client("SETEX", f"session:{number}", 60, 1) for number in range(16)]

    assert replies[:14] == ["OK"] * 14 and len(await client("KEYS", "session:*")) == 14
    assert replies[14].startswith("OOM") and "POST /admin/limits" in replies[14]


async def test_cached_pages_leave_room_for_the_records_of_workers(redis, client):
    redis.cluster.log.apply(SetLimits((("bytes_max", 200_000),)))

    await fill_with(client, "SETEX page:# 3600 $")

    records = ("SADD bindings worker", "SET mutex token NX EX 60", "ZADD unacked 1 tag", "HSET tasks tag task")
    assert [await client(*words.split()) for words in records] == [1, "OK", 1, 1]


@pytest.mark.parametrize(
    ("policy", "kept"),
    [
        ("copies-lru", "string string-ttl hash hash-ttl"),
        ("volatile-first", "string hash hash-ttl"),
        ("noeviction", "string string-ttl hash hash-ttl"),
        ("volatile-lru", "string hash"),
        ("allkeys-lru", ""),
    ],
)
async def test_policy_applies_to_the_keys_that_exist_already(redis, client, policy, kept):
    await client.together(("INCR", "string"), ("SETEX", "string-ttl", 3600, 1), ("HSET", "hash", 1, 1))
    await client.together(("HSET", "hash-ttl", 1, 1), ("EXPIRE", "hash-ttl", 3600))
    await configure(redis, client, policy, lines_max=16)

    await write_pages(client)

    assert set(await client("KEYS", "[sh]*")) == set(kept.encode().split())


@pytest.mark.parametrize("policy", POLICIES)
async def test_no_policy_evicts_a_lock(redis, client, policy):
    await configure(redis, client, policy, lines_max=32)
    await client.together(("MSETNX", "lock:many", 1), ("EXPIRE", "lock:many", 3600))
    await client("SET", "lock:set", 1, "NX", "EX", 3600)
    await client.together(("SETNX", "lock:pipeline", 1), ("EXPIRE", "lock:pipeline", 3600))
    await client("SETNX", "lock:steps", 1)
    await client("EXPIRE", "lock:steps", 3600)
    for key, script in {
        "lock:script": "if call('setnx', key, 1) == 1 then call('expire', key, 3600) end",
        "lock:exists": "if call('exists', key) == 0 then call('set', key, 1, 'EX', 3600) end",
        "lock:hash": "if call('exists', key) == 0 then call('hincrby', key, 'me', 1) call('expire', key, 3600) end",
    }.items():
        await client("EVAL", f"local call, key = redis.call, KEYS[1] {script}", 1, key)
        await client("EXPIRE", key, 7200)

    await write_pages(client)

    assert len(await client("KEYS", "lock:*")) == 7


@pytest.mark.parametrize("limits", [{"lines_max": 16}, {"bytes_max": 16_000}])
async def test_volatile_first_evicts_data_that_is_cached_with_setnx_and_expire(redis, client, limits):
    await configure(redis, client, "volatile-first", **limits)

    for key in range(40):
        assert await client("SETNX", key, "x" * 500) == 1
        assert await client("EXPIRE", key, 3600) == 1

    assert [await client("RPUSH", "jobs", job) for job in "ab"] == [1, 2]


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-lru", "volatile-first"])
@pytest.mark.parametrize(
    "commands",
    [
        "SET # $ NX EX 3600",
        "SET # 1 NX EX 3600; APPEND # $",
        "SET # 1 NX EX 3600; SET # $ KEEPTTL",
        "MULTI; SET # 1 NX EX 3600; SET # $ EX 3600; EXEC",
    ],
)
async def test_pages_that_are_written_like_locks_do_not_fill_the_cache(redis, client, policy, commands):
    redis.cluster.log.apply(RaiseVersion(KNOWN))
    await configure(redis, client, policy, lines_max=8)
    await client("SET", "lock", "x" * 1000, "NX", "EX", 3600)

    for number in range(12):
        for words in commands.replace("#", f"page:{number}").replace("$", "x" * 2000).split("; "):
            assert not isinstance(await client(*words.split()), Refused)

    assert [await client("EXISTS", key) for key in ("lock", "page:0", "page:11")] == [1, 0, 1]


async def test_hash_is_a_lock_with_many_holders_but_not_with_a_page(redis, client):
    redis.cluster.log.apply(RaiseVersion(KNOWN))
    await configure(redis, client, "allkeys-lru", lines_max=8)
    claim = "if redis.call('exists', KEYS[1]) == 0 then redis.call('hset', KEYS[1], 'first', 1) redis.call('expire', "
    for key in ("lock", "page"):
        await client("EVAL", claim + "KEYS[1], 3600) end", 1, key)

    await client("HSET", "lock", *(each for number in range(200) for each in (f"holder-{number:030}", 1)))
    await client("HSET", "page", "text", "x" * 10_000)

    await write_pages(client)
    assert [await client("EXISTS", key) for key in ("lock", "page")] == [1, 0]


async def test_lock_that_is_edited_into_a_page_is_no_lock(redis, client):
    redis.cluster.log.apply(RaiseVersion(KNOWN))
    await configure(redis, client, "allkeys-lru", lines_max=8)
    await client("SET", "k", "token", "NX", "EX", 3600)
    version = (await redis.cluster.get("/cache/line?key=k"))["version"]

    await redis.cluster.post("/cache/edit", {"key": "k", "if_version": version, "val": "x" * 2000})

    await write_pages(client)
    assert await client("EXISTS", "k") == 0


async def test_rate_counter_and_page_from_setnx_are_no_locks(redis, client):
    await configure(redis, client, "volatile-first", lines_max=16)
    await client.together(("INCR", "a"), ("EXPIRE", "a", 3600), ("SETNX", "b", "x" * 2000), ("EXPIRE", "b", 3600))

    await write_pages(client)

    assert await client("EXISTS", "a", "b") == 0


async def test_counter_is_pinned_with_a_renamed_collection_but_not_with_a_swapped_database(redis, client):
    await client.together(("HSET", "new", 1, 1), ("SET", "plain", 1))
    await client.together(("MULTI",), ("RENAME", "new", "live"), ("INCR", "id"), ("EXEC",))
    await client("SWAPDB", 0, 1)

    assert [redis.cluster.machine.store.is_pinned(f"\x101:{key}") for key in ("id", "plain")] == [True, False]


@pytest.mark.parametrize(
    ("policy", "filler"),
    [
        ("copies-lru", "RPUSH jobs $"),
        ("volatile-first", "RPUSH jobs $"),
        ("volatile-first", "ZADD delayed 1 #$"),
        ("volatile-lru", "XADD stream * field $"),
        ("noeviction", "SET key:# $"),
    ],
)
async def test_workers_start_and_take_jobs_while_producers_get_oom(redis, client, policy, filler):
    await configure(redis, client, policy, bytes_max=200_000)
    await client.together(("XGROUP", "CREATE", "stream", "g", 0, "MKSTREAM"), ("RPUSH", "jobs", "a", "b"))
    await fill_with(client, filler)

    for words in (
        "SADD bindings worker",
        "SET mutex token NX EX 60",
        "LPUSH replies hello",
        "ZADD unacked 1 tag",
        "XGROUP CREATECONSUMER stream g worker",
        "XREADGROUP GROUP g second STREAMS stream 0",
        "SETEX result 60 done",
    ):
        assert not isinstance(await client(*words.split()), Refused), words
    await fill_with(client, "HSET record:# field $")
    take = "redis.call('ltrim', 'jobs', 1, -1) return redis.call('rpush', 'mine', 'a')"

    assert await client("EVAL", take, 0) == 1
    assert (await client("RPUSH", "jobs", "c")).startswith("OOM")


async def test_stream_read_without_count_returns_as_many_entries_as_the_reserve_can_record(redis, client):
    await configure(redis, client, "noeviction", bytes_max=200_000)
    await client("EVAL", "for _ = 1, 500 do redis.call('xadd', 'stream', '*', 'f', 1) end", 0)
    await client("XGROUP", "CREATE", "stream", "g", 0)
    await fill_with(client, "RPUSH jobs $")

    [(_, entries)] = await client("XREADGROUP", "GROUP", "g", "worker", "STREAMS", "stream", ">")

    assert 1 < len(entries) < 500


@pytest.mark.nightly
def test_producers_that_retry_do_not_starve_a_worker_of_another_node():
    """Needs simulated nodes, because their leader has several batches in flight."""
    rejected = []

    async def produce(node, work):
        client = RedisClient(*await asyncio.open_connection(world.nodes[node].host.address, actions.REDIS_PORT))
        while len(rejected) < 300 and not work.done():
            rejected.append(await client("RPUSH", "jobs", "x" * 5000))
        client.writer.close()

    async def take_jobs():
        await eventually(lambda: len(rejected) >= 20)
        rejected.clear()
        return [await actions.redis(world, "n3", "RPOP", "jobs") for _ in range(5)]

    async def race():
        # Protected keys may use 7/8 of the limit, so no job of the producers fits.
        await actions.redis(world, "n1", "RPUSH", "jobs", "x" * 915_000, *"abcde")
        work = asyncio.create_task(take_jobs())
        await asyncio.gather(work, *(produce(node, work) for node in ("n1", "n2") * 4))

    with mufakat_world(groups=("cache",), settings=actions.WITH_REDIS) as world:
        actions.call(world, "/admin/limits", limits={"bytes_max": 1 << 20})
        world.run(race())

    assert {reply[:3] for reply in rejected} == {"OOM"} and len(rejected) < 40
