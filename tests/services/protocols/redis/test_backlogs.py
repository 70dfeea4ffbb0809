"""Tests that the work of job queues and cache libraries completes on a large backlog.

Each task imitates the commands of a library. `scale` multiplies a size that is common in production.
"""

import time
from random import Random

import pytest

from mufakat_server.services.base.replicated.limits import SetLimits
from tests.services.protocols.redis.tools import Refused

pytestmark = pytest.mark.long


async def load(client, count, commands_of):
    """Sends `commands_of(numbers)` for all numbers below `count`, 500 at a time."""
    for first in range(0, count, 500):
        replies = await client.together(*commands_of(range(first, min(count, first + 500))))
        assert [reply for reply in replies if isinstance(reply, Refused)] == []


async def transaction(client, commands):
    return (await client.together(("MULTI",), *commands, ("EXEC",)))[-1]


def flat(rows):
    return [word for row in rows for word in row]


def cached_pages(numbers):
    keys = [f"page:{number:032x}" for number in numbers]
    return ("MSET", *flat((key, "old") for key in keys)), ("SADD", "tag", *keys)


async def bullmq_removes_completed_jobs(client, scale):
    count = 3000 * scale
    await load(client, count, lambda ids: [("HSET", f"job:{n}", "name", "mail", "data", "{}") for n in ids])
    await load(client, count, lambda ids: [("ZADD", "completed", *flat(zip(ids, ids, strict=True)))])
    script = """
        for _, id in ipairs(redis.call('zrevrange', KEYS[1], 100, -1)) do
            local job = 'job:' .. id
            redis.call('hmget', job, 'parentKey', 'deid')
            redis.call('del', job, job .. ':logs', job .. ':dependencies', job .. ':processed', job .. ':failed')
        end
        return redis.call('zremrangebyrank', KEYS[1], 0, -101)
    """

    assert await client("EVAL", script, 1, "completed") == count - 100
    assert await client("DBSIZE") == 101


async def laravel_moves_due_jobs(client, scale):
    """Every fifth job is not due yet."""
    count, random = 15_000 * scale, Random(0)

    def job():
        # Lua 5.1 hashes only 32 bytes of a long string. Jobs that are equal in those bytes would take quadratic time.
        uuid, name, number = (random.randbytes(16).hex() for _ in range(3))
        return f'{{"uuid":"{uuid}","data":"{name:x^650}","id":"{number}","attempts":0}}'

    await load(client, count, lambda ids: [("ZADD", "delayed", *flat((n % 5, job()) for n in ids))])
    script = """
        local due = redis.call('zrangebyscore', KEYS[1], '-inf', ARGV[1])
        redis.call('zremrangebyrank', KEYS[1], 0, #due - 1)
        for first = 1, #due, 100 do
            local last = math.min(first + 99, #due)
            redis.call('rpush', KEYS[2], unpack(due, first, last))
            for _ = first, last do redis.call('rpush', KEYS[3], 1) end
        end
        return due
    """

    moved = await client("EVAL", script, 3, "delayed", "ready", "notify", 3)

    assert len(moved) == 12_000 * scale, moved[:200]
    assert await client.together(("LLEN", "ready"), ("LLEN", "notify")) == [len(moved)] * 2
    assert await client.together(("RPOP", "ready"), ("ZCARD", "delayed")) == [moved[-1], count // 5]


async def dramatiq_recovers_the_messages_of_a_dead_worker(client, scale):
    count = 12_000 * scale
    await load(client, count, lambda ids: [("HSET", "messages", *flat((n, "m" * 200) for n in ids))])
    await load(client, count, lambda ids: [("SADD", "held", *ids)])
    script = """
        for _, id in ipairs(redis.call('smembers', 'held')) do
            if redis.call('hexists', 'messages', id) == 1 then redis.call('rpush', 'queue', id) end
        end
        return redis.call('del', 'held')
    """

    assert await client("EVAL", script, 0) == 1
    assert sorted(map(int, await client("LRANGE", "queue", 0, -1))) == [*range(count)]


async def cacheops_invalidates_queries(client, scale):
    await load(client, 8000 * scale, cached_pages)
    script = """
        local keys = redis.call('sunion', 'tag', 'other tag')
        redis.call('unlink', 'tag', 'other tag')
        for first = 1, #keys, 1000 do redis.call('del', unpack(keys, first, math.min(first + 999, #keys))) end
        return #keys
    """

    assert await client("EVAL", script, 0) == 8000 * scale
    assert await client("DBSIZE") == 0


async def symfony_invalidates_a_tag(client, scale):
    await load(client, 5000 * scale, cached_pages)
    script = """
        local cursor = '0'
        repeat
            local page = redis.call('sscan', KEYS[1], cursor, 'COUNT', 5000)
            for _, key in ipairs(page[2]) do pcall(redis.call, 'del', key) end
            if #page[2] > 0 then redis.call('srem', KEYS[1], unpack(page[2])) end
            cursor = page[1]
        until cursor == '0'
        return redis.call('sunionstore', 'rest', KEYS[1])
    """

    assert await client("EVAL", script, 1, "tag") == 0
    assert await client("DBSIZE") == 0


async def a_consumer_reads_a_stream_without_a_count(client, scale):
    count, read = 12_000 * scale, ("XREADGROUP", "GROUP", "g", "c", "BLOCK", 1, "STREAMS", "events", ">")
    await client("XGROUP", "CREATE", "events", "g", 0, "MKSTREAM")
    await load(client, count, lambda ids: [("XADD", "events", "*", "n", n) for n in ids])

    ((_, entries),) = await client(*read)

    assert [int(fields[1]) for _, fields in entries] == [*range(count)]
    assert await client(*read) is None
    assert await client("XACK", "events", "g", *(entry[0] for entry in entries)) == count


async def a_script_pops_a_large_job(client, scale):
    job, take = Random(0).randbytes(1_100_000 * scale), "return redis.call('lmove', 'q', 'active', 'left', 'right')"
    await client("RPUSH", "q", job, "small")

    assert [await client("EVAL", take, 0) for _ in range(2)] == [job, b"small"]


async def rq_enqueues_jobs_and_empties_the_queue(client, scale):
    count, fields = 1000 * scale, flat((f"field:{n}", "value") for n in range(12))
    jobs = ((("SADD", "queues", "q"), ("HSET", f"job:{n}", *fields), ("RPUSH", "q", n)) for n in range(count))
    empty = """
        for count = 0, math.huge do
            local id = redis.call('lpop', KEYS[1])
            if not id then return count end
            redis.call('del', 'job:' .. id)
            redis.call('del', 'job:' .. id .. ':dependents')
        end
    """

    assert (await transaction(client, flat(jobs)))[-2:] == [12, count]
    assert await client("EVAL", empty, 1, "q") == count
    assert await client("KEYS", "*") == [b"queues"]


async def a_pipeline_and_mset_write_many_keys(client, scale):
    keys = [b"key:%d" % number for number in range(1500 * scale)]

    assert await transaction(client, [("SET", key, "old") for key in keys]) == ["OK"] * len(keys)
    assert await client("MSET", *flat(zip(keys, keys, strict=True))) == "OK"
    assert await client("MGET", *keys) == keys
    assert await client("DEL", *keys) == len(keys)


async def celery_stores_and_publishes_a_result(client, scale):
    result = b'{"result": "%b"}' % (b"x" * 700_000 * scale)

    assert await transaction(client, [("SETEX", "task", 86400, result), ("PUBLISH", "task", result)]) == ["OK", 0]
    assert await client("GET", "task") == result


async def a_large_page_is_cached_under_a_long_key(client, scale):
    key, page = "k" * 300 * scale, Random(0).randbytes(1_100_000 * scale)

    assert [await client("GET", key), await client("SET", key, page), await client("GET", key)] == [None, "OK", page]


async def a_script_scans_for_a_group_of_keys(client, scale):
    await load(client, 12_000 * scale, lambda ids: [("MSET", *flat((f"wp:posts:{n}", n) for n in ids))])
    await client("MSET", *flat((f"wp:seo:{n}", n) for n in range(3)))
    script = """
        local cursor, count = '0', 0
        repeat
            local page = redis.call('scan', cursor, 'MATCH', ARGV[1])
            for _, key in ipairs(page[2]) do count = count + redis.call('del', key) end
            cursor = page[1]
        until cursor == '0'
        return count
    """

    assert await client("EVAL", script, 0, "*:seo:*") == 3
    assert await client("DBSIZE") == 12_000 * scale


#: These tasks take more than a second even at scale 1, so they run only at night.
SLOW_TASKS = (
    laravel_moves_due_jobs,
    dramatiq_recovers_the_messages_of_a_dead_worker,
    a_consumer_reads_a_stream_without_a_count,
)
TASKS = (
    bullmq_removes_completed_jobs, cacheops_invalidates_queries, symfony_invalidates_a_tag, a_script_pops_a_large_job,
    rq_enqueues_jobs_and_empties_the_queue, a_pipeline_and_mset_write_many_keys, celery_stores_and_publishes_a_result,
    a_large_page_is_cached_under_a_long_key, a_script_scans_for_a_group_of_keys,
)  # fmt: skip


@pytest.mark.parametrize("task", TASKS)
@pytest.mark.nightly_except("bullmq_*", "celery_*", "a_*")
async def test_a_task_completes_with_the_default_settings(other, task):
    await task(other, 1)


@pytest.mark.nightly
@pytest.mark.parametrize("task", TASKS + SLOW_TASKS)
async def test_ten_times_the_backlog_takes_about_ten_times_as_long(redis, other, task):
    other.timeout_seconds = 300

    async def cpu_seconds(scale):
        assert await other("FLUSHALL") == "OK"
        start = time.thread_time()
        await task(other, scale)
        return time.thread_time() - start

    small = await cpu_seconds(1)
    redis.cluster.log.apply(SetLimits((("bytes_max", 2 << 30),)))
    large = await cpu_seconds(10)

    # Quadratic work would take 100 times as long. Very short times are too imprecise to compare.
    assert large < 25 * max(small, 0.05)
