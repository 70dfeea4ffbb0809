"""Tests that a token with prefixes sees and affects only its own names where a request names none."""

import asyncio
import json

import pytest

from tests.access.tools import ADMIN, CLIENT, LIMITED, LIMITED_ADMIN, OTHER, OWN, SECOND
from tests.cluster.tools import mufakat
from tests.helpers import eventually

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def names(word):
    """Returns the token's names with this word, and all names: others sort before, between and after them."""
    own = [f"{prefix}{word}{number}" for prefix in (OWN, SECOND) for number in range(2)]
    return own, [*own, f"a{word}", f"{OTHER}{word}", f"z{word}"]


async def pages(site, operation, rows, field, **query):
    """Returns the names in all pages of one row, and checks that no cursor has another team's name."""
    found, after = [], ""
    while after is not None:
        page = await site.ask(LIMITED, operation, limit=1, after=after, **query)
        assert OTHER not in str(page["next"])
        found += [row[field] for row in page[rows]]
        after = page["next"]
    return found


async def test_listings_page_through_all_prefixes_and_nothing_else(site):
    own, every = names("listed")
    for name in every:
        await site.ask(CLIENT, "lock.acquire", key=name, client_id="c")
        await site.ask(CLIENT, "queue.config", queue=name)
        await site.ask(CLIENT, "queue.schedule", name=name, queue=name, payload=1, every=86_400)
        await site.ask(CLIENT, "cache.put", key=name, val=1)
    redis = await site.redis(CLIENT)
    await redis.together(("select", 10), ("mset", f"{OWN}listed", 1, f"{OTHER}listed", 1))

    for *listing, also in (
        ("lock.list", "locks", "key", []),
        ("queue.list", "queues", "queue", []),
        ("queue.schedules", "schedules", "name", []),
        ("cache.lines", "lines", "key", [f"\x1010:{OWN}listed"]),
    ):
        assert [name for name in await pages(site, *listing) if "listed" in name] == also + own
        assert await pages(site, *listing, prefix=SECOND + "lis") == own[2:]
        assert await pages(site, *listing, prefix=OTHER) == []
    activity = await site.ask(LIMITED, "queue.activity")
    assert [each["queue"] for each in activity["queues"] if "listed" in each["queue"]] == own
    _, answer = await site.sqs(LIMITED, "ListQueues")
    assert len([url for url in answer["QueueUrls"] if "listed" in url]) == len(own)


async def test_declared_schedule_belongs_to_its_queue_and_not_to_its_name(site):
    foreign, own = f"{SECOND}report", f"{SECOND}mail:report"
    for name in (foreign, own):
        queue = name.removesuffix(":report")
        await site.ask(CLIENT, "queue.schedule", name=name, queue=queue, payload=1, every=86_400, declared=True)

    assert [own] == await pages(site, "queue.schedules", "schedules", "name", declared="true")
    for operation in ("queue.schedule.pause", "queue.schedule.resume", "queue.unschedule"):
        assert (await site.ask(LIMITED, operation, name=own))["ok"]
        assert 403 == (await site.http(LIMITED, operation, {"name": foreign}))[0]
    assert (await site.ask(CLIENT, "queue.unschedule", name=foreign))["deleted"]


async def test_dead_letter_sources_of_other_teams_are_omitted(site):
    for source in (f"{OWN}source", f"{OTHER}source"):
        await site.ask(CLIENT, "queue.config", queue=source, dead_letter_queue=f"{OWN}shared")

    _, answer = await site.sqs(LIMITED, "ListDeadLetterSourceQueues", QueueUrl=site.queue_url(f"{OWN}shared"))

    assert answer["queueUrls"] == [site.queue_url(f"{OWN}source")]


async def test_graph_and_deadlock_hide_the_other_locks_of_an_owner(site):
    own, other = f"{OWN}graph", f"{OTHER}graph"
    await site.ask(LIMITED, "lock.acquire", key=own, client_id="one")
    await site.ask(CLIENT, "lock.acquire", key=other, client_id="two")
    waiting = asyncio.create_task(site.ask(CLIENT, "lock.acquire", key=other, client_id="one", wait=30))

    async def is_waiting():
        return (await site.ask(CLIENT, "lock.status", key=other))["waiters"]

    await eventually(is_waiting)
    status, deadlock = await site.http(LIMITED, "lock.acquire", {"key": own, "client_id": "two", "wait": 5})
    graphs = [await site.ask(LIMITED, "lock.graph", **query) for query in ({}, {"key": own}, {"client_id": "one"})]

    assert (status, deadlock["cycle_length"]) == (409, 2)
    assert [step["waits_for_key"] for step in deadlock["cycle"]] == [own]
    assert [[edge["key"] for edge in graph["edges"]] for graph in graphs] == [[], [own], [own]]
    assert other not in json.dumps(graphs)
    assert other in json.dumps(await site.ask(CLIENT, "lock.graph", key=own))
    await site.ask(CLIENT, "lock.release", key=other, client_id="two")
    assert (await waiting)["ok"]


async def test_message_id_of_the_future_is_refused_and_a_repeated_ack_is_not(site):
    await site.ask(LIMITED, "queue.push", queue=f"{OWN}acked", payload=1)
    msg_id = (await site.ask(LIMITED, "queue.deq", queue=f"{OWN}acked"))["msg_id"]

    assert [(await site.ask(LIMITED, "queue.ack", msg_id=msg_id))["ok"] for _ in range(2)] == [True, False]
    assert (await site.http(LIMITED, "queue.cancel", {"msg_ids": [str(int(msg_id) + 1)]}))[0] == 403


async def test_late_ack_of_a_dead_letter_in_a_central_queue_fails_alone(site):
    queue = f"{OWN}late"
    await site.ask(CLIENT, "queue.config", queue=queue, dead_letter_queue=f"{OTHER}central")
    await site.ask(LIMITED, "queue.enq_batch", queue=queue, messages=[{"payload": 1}] * 2)
    taken = (await site.ask(LIMITED, "queue.deq", queue=queue, max=2))["messages"]
    dead, live = ({"msg_id": each["msg_id"], "receipt": each["receipt"]} for each in taken)
    await site.ask(LIMITED, "queue.reject", **dead)

    answer = await site.ask(LIMITED, "queue.ack_batch", messages=[dead, live])

    assert [each["ok"] for each in answer["results"]] == [False, True]
    again = await site.ask(CLIENT, "queue.deq", queue=f"{OTHER}central")
    assert (await site.ask(LIMITED, "queue.ack", **dead))["reason"] == "stale_receipt"
    for receipt in (again["receipt"], str(int(again["receipt"]) + 1), None):
        assert (await site.http(LIMITED, "queue.ack", dead | {"receipt": receipt}))[0] == 403


async def test_retry_of_a_long_poll_gets_the_message_that_the_first_attempt_took(site):
    body, key = {"queue": f"{OWN}polled", "wait": 20}, {"Idempotency-Key": "poll-1"}
    await site.ask(LIMITED, "queue.config", queue=body["queue"])
    attempts = [asyncio.create_task(site.http(LIMITED, "queue.pop", body, key)) for _ in range(2)]

    async def both_wait():
        return f'mufakat_queue_consumers{{queue="{OWN}polled"}} 2' in await site.metrics(f"{OWN}polled")

    await eventually(both_wait)
    await site.ask(LIMITED, "queue.push", queue=body["queue"], payload=7)

    assert [answer["item"] for _, answer in await asyncio.gather(*attempts)] == [7, 7]


async def test_omitted_queue_is_the_default_queue(site):
    for name, body in (
        ("queue.enq", {"value": 1}),
        ("queue.deq", {}),
        ("queue.enq_batch", {"messages": [{"payload": 1}]}),
        ("queue.ack", {"msg_id": "x", "then": [{"payload": 1}]}),
    ):
        status, answer = await site.http(LIMITED, name, body)
        assert (status, answer["detail"]) == (
            403,
            f"Your token is limited to names beginning with `{OWN}` or `{SECOND}`, so it cannot use `default`.",
        )


async def test_token_must_cover_every_queue_of_a_set(site):
    allowed = ({"prefix": f"{OWN}set"}, {"queues": [f"{OWN}set", f"{SECOND}set"]})
    refused = ({"prefix": OWN[:-1]}, {"prefix": OTHER}, {"queues": [f"{OWN}set", f"{OTHER}set"]})

    statuses = [(await site.http(LIMITED, "queue.deq", body))[0] for body in (*allowed, *refused)]

    assert statuses == [200, 200, 403, 403, 403]


async def test_teams_may_choose_the_same_idempotency_key(site):
    async def push(user, queue):
        return await site.http(user, "queue.push", {"queue": queue, "payload": 1}, {"Idempotency-Key": "order-1"})

    answers = [await push(CLIENT, f"{OTHER}keyed"), *[await push(LIMITED, f"{OWN}keyed") for _ in range(2)]]

    assert [(status, answer.get("replayed")) for status, answer in answers] == [(200, None), (200, None), (200, True)]


@pytest.mark.parametrize("database", [0, 11])
async def test_redis_database_has_only_the_keys_of_the_token(site, database):
    own, every = names("key")
    admin, limited = await site.redis(ADMIN), await site.redis(LIMITED_ADMIN)
    binary = [OWN.encode() + b"\xff", OTHER.encode() + b"\xff"]
    own = sorted([*map(str.encode, own), binary[0]])
    await admin.together(("flushall",), ("select", database), *(("set", key, 1) for key in (*every, *binary)))
    await limited("select", database)

    for send in (limited, lambda *words: limited("eval", "return redis.call(unpack(ARGV))", 0, *words)):
        assert sorted(await send("keys", "*")) == sorted((await send("scan", 0, "count", 100))[1]) == own
        assert (await send("keys", f"{OTHER}*"), await send("dbsize")) == ([], len(own))
        assert {await send("randomkey") for _ in range(20)} <= set(own)
    assert await limited("swapdb", database, 12) == "OK"
    assert (await limited("dbsize"), await admin("dbsize")) == (0, 4)
    assert await limited("flushall") == "OK"
    assert await admin.together(("dbsize",), ("select", 12), ("dbsize",)) == [4, "OK", 0]


async def test_value_in_the_memory_of_the_node_is_not_served_to_another_team(site):
    owner, limited = await site.redis(CLIENT), await site.redis(LIMITED)
    await owner.together(("mset", f"{OTHER}hot", 1, f"{OWN}hot", 2), ("get", f"{OTHER}hot"), ("get", f"{OWN}hot"))

    replies = [await limited("GET", f"{OTHER}hot"), *await limited.together(*[("GET", f"{OTHER}hot")] * 2)]

    assert [reply.split()[0] for reply in replies] == ["NOPERM"] * 3
    assert await limited("GET", f"{OWN}hot") == b"2"


async def test_commands_of_two_teams_in_one_log_entry_keep_their_own_permissions(site):
    clients = [await site.redis(user) for user in (LIMITED, CLIENT) * 4]
    writes = [("incr", f"{OTHER}shared"), ("incr", f"{OWN}shared")] * 20

    await asyncio.gather(*(client.together(*writes) for client in clients))

    assert await clients[1]("mget", f"{OTHER}shared", f"{OWN}shared") == [b"80", b"160"]


async def test_patterns_and_key_events_deliver_only_the_names_of_the_token(site):
    owner, limited, looking = await site.redis(CLIENT), await site.redis(LIMITED), await site.redis(LIMITED)
    for words in (("psubscribe", "*"), ("psubscribe", "__keyspace@*"), ("subscribe", "__keyevent@0__:del")):
        await limited(*words)
    await (await site.redis(CLIENT))("subscribe", f"{OTHER}news")

    for prefix in (OTHER, OWN):
        await owner.together(("publish", f"{prefix}news", 1), ("set", f"{prefix}gone", 1))
        await owner("del", f"{prefix}gone")

    assert [(await limited.heard())[-2:] for _ in range(3)] == [
        [f"{OWN}news".encode(), b"1"],
        [f"__keyspace@0__:{OWN}gone".encode(), b"del"],
        [b"__keyevent@0__:del", f"{OWN}gone".encode()],
    ]
    assert await looking("pubsub", "channels") == []
    assert (await looking("pubsub", "numsub", f"{OTHER}news"))[1] == 0


async def test_broadcast_tracking_covers_only_the_prefixes_of_the_token(site):
    owner, limited = await site.redis(CLIENT), await site.redis(LIMITED)
    await limited("hello", 3)

    assert (await limited("client", "tracking", "on", "bcast", "prefix", OTHER)).startswith("NOPERM")
    assert await limited("client", "tracking", "on", "bcast") == "OK"
    await owner("mset", f"{OTHER}tracked", 1, f"{OWN}tracked", 1)
    assert await limited.heard() == [b"invalidate", [f"{OWN}tracked".encode()]]


async def test_state_of_all_redis_clients_is_out_of_reach(site):
    await (await site.redis(CLIENT))("client", "setname", "billing")
    limited = await site.redis(LIMITED_ADMIN)

    assert (await limited("script", "flush")).startswith("NOPERM")
    assert (await limited("client", "list")).count(b"\n") == 1


def test_config_show_lists_the_tokens_without_their_secrets(cluster):
    shown = mufakat(cluster.surroundings.home, "config", "show").stdout

    rows = [line.split() for line in shown.splitlines()]
    assert ["client", "client", "all"] in rows and ["limited-admin", "admin", f"{OWN}*", f"{SECOND}*"] in rows
    assert "secret-of" not in shown


async def test_greeting_of_the_stream_names_the_prefixes(site):
    assert (await site.socket(LIMITED)).greeting["prefixes"] == [OWN, SECOND]
    assert (await site.socket(CLIENT)).greeting["prefixes"] is None


async def test_a_cached_collection_of_another_team_cannot_be_read(site):
    full, limited = await site.redis(CLIENT), await site.redis(LIMITED)
    await full.together(("HSET", f"{OTHER}cached", "f", "v"), ("RPUSH", f"{OWN}cached", "cached"))

    for read in (("HVALS", f"{OTHER}cached"), ("SORT_RO", f"{OWN}cached", "ALPHA", "GET", f"{OTHER}*->f")):
        assert await full(*read) == [b"v"]
        for reply in (await limited(*read), *await limited.together(read, read)):
            assert reply.startswith("NOPERM")
