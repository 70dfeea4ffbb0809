"""Tests the audit log of a real node."""

import asyncio
import json
from datetime import UTC, datetime

import pytest

from tests.access.tools import ADMIN, CLIENT, LIMITED, OWN, Site, User
from tests.cluster.tools import mufakat
from tests.helpers import eventually

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def summary(lines):
    return [(line["token"], line["protocol"], line["operation"], line["result"]) for line in lines]


async def test_each_protocol_records_its_administrative_operations(site):
    before, queue = len(site.audit_lines()), f'{OWN}"audited"'
    redis = await site.redis(ADMIN)

    await site.ask(ADMIN, "queue.push", queue=queue, payload="no audit")
    await site.ask(ADMIN, "admin.members")
    await site.ask(ADMIN, "queue.purge", queue=queue)
    await site.stream(ADMIN, "lock.force_release", {"key": "never-held"})
    await site.http(ADMIN, "admin.repair")
    await site.ask(ADMIN, "admin.partition", at_next_write=True)
    await site.ask(ADMIN, "admin.heal")
    await site.sqs(ADMIN, "PurgeQueue", QueueUrl=site.queue_url("missing"))
    await redis.together(("select", 9), ("flushdb", "async"), ("multi",), ("swapdb", 8, 99), ("flushdb",), ("exec",))
    await site.http(ADMIN, "admin.backup", {"group": "lock"})

    await eventually(lambda: site.audit_lines()[-1]["operation"] == "admin.backup")
    lines = site.audit_lines()[before:]
    assert summary(lines) == [
        ("admin", "http", "queue.purge", "ok"),
        ("admin", "stream", "lock.force_release", "not_held"),
        ("admin", "http", "admin.repair", "bad_request"),
        ("admin", "http", "admin.partition", "ok"),
        ("admin", "http", "admin.heal", "ok"),
        ("admin", "sqs", "PurgeQueue", "QueueDoesNotExist"),
        ("admin", "redis", "FLUSHDB", "ok"),
        ("admin", "redis", "SWAPDB", "error"),
        ("admin", "redis", "FLUSHDB", "ok"),
        ("admin", "http", "admin.backup", "ok"),
    ]
    assert {(line["node"], line["address"]) for line in lines} == {("node1", "127.0.0.1")}
    assert lines[0]["request"] == {"queue": queue, "state": None, "background": False}
    assert lines[0]["response"] == {"ok": True, "purged": 1}
    assert lines[3]["request"] == {"node": None, "seconds": 60, "at_next_write": True, "delay_ms": 0}
    assert lines[6]["request"] == {"database": 9, "arguments": ["async"]}
    assert 0 < (datetime.now(UTC) - datetime.fromisoformat(lines[0]["timestamp"])).total_seconds() < 60
    assert "secret-of" not in json.dumps(lines)


@pytest.mark.parametrize("node", ["node2"])
async def test_refusals_and_scripts_are_recorded_once_and_cannot_flood_the_file(site):
    """Only this test uses `node2`, so no earlier refusal suppresses a line."""
    redis, admin = await site.redis(LIMITED), await site.redis(ADMIN)
    before = len(site.audit_lines_of_all())

    for _ in range(20):
        await site.http(User("public"), "queue.delete", {"queue": "a"})
        await site.http(CLIENT, "queue.delete", {"queue": "a"})
        await site.stream(CLIENT, "queue.purge", {"queue": "a"})
        await site.sqs(CLIENT, "DeleteQueue", QueueUrl=site.queue_url("a"))
        await redis.together(("flushall",), ("eval", "return redis.call('flushdb')", 0))
        await admin("eval", "return redis.call('swapdb', 8, 9)", 0)

    assert summary(site.audit_lines_of_all()[before:]) == [
        ("client", "http", "queue.delete", "forbidden"),
        ("client", "stream", "queue.purge", "forbidden"),
        ("client", "sqs", "DeleteQueue", "forbidden"),
        ("limited-client", "redis", "FLUSHALL", "forbidden"),
        ("limited-client", "redis", "FLUSHDB", "forbidden"),
        ("admin", "redis", "SWAPDB", "called_by_script"),
    ]


async def test_client_may_flush_and_each_flush_is_recorded(site):
    before, redis = len(site.audit_lines_of_all()), await site.redis(CLIENT)
    script = ("eval", "return redis.call('flushdb')", 0)
    ways = {10: [("flushdb",)], 11: [("multi",), ("flushdb",), ("exec",)], 12: [script], 13: [("flushall",)]}

    for database, commands in [*ways.items()] * 2:
        replies = await redis.together(("select", database), ("set", "a", 1), *commands, ("exists", "a"))
        assert (replies[1], replies[-1]) == ("OK", 0)

    lines = site.audit_lines_of_all()[before:]
    assert [(line["token"], line["operation"], line["request"]["database"], line["result"]) for line in lines] == [
        ("client", "FLUSHDB", 10, "ok"),
        ("client", "FLUSHDB", 11, "ok"),
        ("client", "FLUSHDB", 12, "called_by_script"),
        ("client", "FLUSHALL", 13, "ok"),
        ("client", "FLUSHDB", 10, "ok"),
        ("client", "FLUSHDB", 11, "ok"),
        ("client", "FLUSHALL", 13, "ok"),
    ]


async def test_command_merges_the_audit_logs_of_all_nodes(cluster, site):
    other = Site(cluster, "node3")
    for each, queue in ((site, "first"), (other, "second"), (site, "third")):
        await each.ask(ADMIN, "queue.purge", queue=queue)
    await other.close()
    for _ in range(21):
        await site.ask(ADMIN, "lock.force_release", key="later")

    result = await asyncio.to_thread(mufakat, cluster.surroundings.home, "logs", "--audit", "--json")

    lines = map(json.loads, result.stdout.splitlines()[-24:-21])
    assert [(line["node"], line["request"]["queue"]) for line in lines] == [
        ("node1", "first"),
        ("node3", "second"),
        ("node1", "third"),
    ]


async def test_long_request_is_cut(site):
    await site.ask(ADMIN, "queue.redrive", queue="a", msg_ids=["é" * 30] * 1000)

    request = site.audit_lines()[-1]["request"]
    assert request.startswith('{"queue":"a","msg_ids":["éé') and len(request.encode()) in (1999, 2000)
