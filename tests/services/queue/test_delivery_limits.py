"""Tests the requests and the edges of delivery limits. `test_limits_random` covers their rules in general."""

import asyncio

import pytest

from mufakat_server.services.base.replicated.versions import OWN_BUCKETS_SINCE
from mufakat_server.services.queue.replicated import machine
from mufakat_server.services.queue.replicated.admission import capacity, totals
from mufakat_server.services.queue.replicated.delivery import group_turns
from mufakat_server.services.queue.replicated.inspection import queries
from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    AckThen,
    Cancel,
    Configure,
    ConfigureGroup,
    Delete,
    Dequeue,
    Enqueue,
    Extend,
    GiveBack,
    Nack,
    Pop,
    Reject,
)
from mufakat_server.services.queue.replicated.model.limits import FORGET_EVERY_MS, IDLE_MS
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn, Step
from tests.helpers import eventually

DAY_MS = 86_400_000


def fill(queue, groups):
    """Enqueues one message for each letter, which is its message group. A space means no group."""
    for group in groups:
        queue(Enqueue("q", group.encode(), group=group.strip()))


def taken(queue, count=100, after_ms=0, **options):
    messages = queue(Dequeue("q", count, 10 * DAY_MS, **options), after_ms)["messages"]
    return b"".join(each["payload"] for each in messages).decode()


def limited_by(queue):
    return queries.describe(queue.machine.store, "q", queue.time_ms).limited_by


def test_groups_take_turns_up_to_their_own_concurrency(queue):
    queue(Configure("q", group_concurrency=2))
    queue(ConfigureGroup("q", "b", concurrency=0))
    queue(ConfigureGroup("q", "c", paused=True))
    fill(queue, "aaaabbbbcc  ")

    assert taken(queue, several=True) == "ab ab bb"


def move_all(queue):
    move_id = int(queue(Move("q", "target", 0, queue.time_ms))["move_id"])
    queue(MoveOn((Step(move_id, 0, 250),)))
    assert queue.features.moves.get(move_id).state == "completed"


@pytest.mark.parametrize(("concurrency", "name"), [(3, "q"), (1, "q"), (3, "target")])
def test_requeued_message_goes_ahead_of_the_later_ones_of_its_group(queue, concurrency, name):
    queue(Configure("q", group_concurrency=3))
    fill(queue, "aaa")
    taken(queue, 1)
    queue(Configure("q", group_concurrency=concurrency))

    queue(Nack(1))
    if name == "target":
        move_all(queue)

    assert [queue(Pop(name))["msg_id"] for _ in range(3)] == ["1", "2", "3"]


@pytest.mark.parametrize("limit", [{"paused": True}, {"per_second": 0.001}])
def test_move_ignores_the_limits_of_a_group(queue, limit):
    queue(ConfigureGroup("q", "a", per_second=1))
    fill(queue, "aaaabb")
    queue(Pop("q"))
    queue(ConfigureGroup("q", "a", **limit))

    move_all(queue)

    assert sorted(queue(Pop("target"))["item"] for _ in range(5)) == [b"a"] * 3 + [b"b"] * 2


def test_messages_of_a_paused_group_expire(queue):
    queue(Configure("q", message_ttl_ms=60_000))
    queue(ConfigureGroup("q", "a", paused=True))
    fill(queue, "aaa")

    queue.advance(queue.machine.next_due_ms() + 1_024 - queue.time_ms)

    assert queue.machine.store.queues["q"].counters.expired == 3


@pytest.mark.parametrize("change", [Configure("q", group_per_second=0), Configure("q", group_per_second=1_000), None])
def test_buckets_end_with_their_rate_in_bounded_steps(queue, monkeypatch, change):
    """None stands for a rate that was removed before the raise of the log version."""
    monkeypatch.setattr(machine, "DUE_ALONE_MAX", 2)
    queue.version = OWN_BUCKETS_SINCE - (change is None)
    queue(Configure("q", group_per_second=1 / 86_400))
    fill(queue, "abcde")
    taken(queue)

    queue(change or Configure("q", group_per_second=0), 1_000)
    queue.raise_to(OWN_BUCKETS_SINCE) if change is None else queue.advance(0)
    left = []
    while queue.machine.next_due_ms() <= queue.time_ms:
        queue = queue.restored()
        queue.advance(0)
        left.append(queue.machine.store.dispatcher.usage.bucket_bytes // 301)

    assert left == [3, 1, 0][change is not None :]


def test_bucket_ends_with_the_rate_of_its_exception(queue):
    queue(ConfigureGroup("q", "a", per_second=1 / 86_400))
    fill(queue, "a")
    queue(Pop("q"))

    queue(ConfigureGroup("q", "a", reset=True))

    assert queue.machine.used()["memory_bytes_max"] == 0


@pytest.mark.parametrize(("max_bytes", "named"), [(100_000, "`max_bytes`"), (None, "`memory_bytes_max`")])
def test_buckets_stop_only_their_own_queue(queue, max_bytes, named):
    queue.machine.limits.set((("memory_bytes_max", 1 << 20),))
    queue(Configure("q", group_per_second=1 / 86_400, max_bytes=max_bytes))

    for user in range(4_000):
        if not (result := queue(Enqueue("q", b"1", group=str(user))))["ok"]:
            break
        queue(Pop("q"))

    assert named in result["detail"] and "rates and holds" in result["detail"]
    assert totals.largest_queue(queue.machine.store, "memory_bytes_max") == "q"
    stats = queries.describe(queue.machine.store, "q", queue.time_ms)
    assert (stats.bytes, stats.rate_bytes) == (0, queue.machine.used()["memory_bytes_max"])
    assert queue(Enqueue("other", b"1" * 400))["ok"]


def test_job_in_a_full_queue_can_replace_itself_although_it_has_added_a_bucket(queue):
    queue(Configure("q", group_per_second=1, max_bytes=600))
    fill(queue, "a")
    taken(queue)

    assert queue(AckThen(1, None, (("q", b"a", 0, 0, 0),)))["ok"]


@pytest.mark.parametrize(
    "end", [Ack(1), Nack(1), Reject(1), GiveBack(((1, "1"),), seen=True)], ids=lambda each: each.OP
)
@pytest.mark.catches("cancelled_thread_loses_its_place")
def test_cancelled_job_keeps_its_place_until_it_is_settled(queue, end):
    queue(Configure("q", concurrency=1))
    fill(queue, "ab")
    queue(Dequeue("q", visibility_ms=1_000))
    queue(Cancel((1,)))

    assert queue(Extend(1, "1", 60_000), 900) == {"ok": False, "reason": "message_cancelled"}
    assert taken(queue, after_ms=59_000) == ""
    queue(end)
    assert (taken(queue), len(queue.machine.store.messages)) == ("b", 1)


def test_replica_that_is_restored_after_a_new_group_limit_agrees(queue, monkeypatch):
    """More timers are due than the next entry runs."""
    monkeypatch.setattr(machine, "DUE_BEFORE_COMMAND_MAX", 1)
    for name in "qr":
        queue(Configure(name, per_second=1))
        for command in (Enqueue(name, b"1"), Enqueue(name, b"1"), Pop(name)):
            queue(command)
    twin = queue.restored()
    for each in (queue, twin):
        each.machine.limits.set((("in_flight_per_queue_max", 5),))
    twin.machine.restore(queue.state())

    assert queue(Dequeue("r"), 1_000) == twin(Dequeue("r"), 1_000)
    assert queue.state() == twin.state()


def test_reset_creates_no_queue(queue):
    queue(ConfigureGroup("typo", "a", reset=True))

    assert not queue.machine.store.queues


def test_batch_of_one_group_counts_towards_its_rate(queue):
    queue(Configure("q", group_per_second=1, group_burst=3))
    fill(queue, "aaaaa")

    assert taken(queue, several=True) == "aaa"


@pytest.mark.parametrize("scope", ["", "group_"])
def test_rate_needs_a_timer_only_while_a_message_waits_for_it(queue, scope):
    queue(Configure("q", **{f"{scope}per_second": 0.1}))
    fill(queue, "a")
    queue(Pop("q"))
    assert queue.machine.next_due_ms() is None

    fill(queue, "a")
    assert (queue.machine.next_due_ms(), limited_by(queue)) == (queue.time_ms + 10_000, f"{scope}per_second")
    assert queue.restored().machine.store.queues["q"].scopes.waiting_for_rate == bool(scope)
    queue.advance(10_000)
    assert (queue.machine.next_due_ms(), queue(Pop("q"))["ok"]) == (None, True)

    queue.advance(10_000)
    assert queue.machine.used()["memory_bytes_max"] == queue.machine.store.queues["q"].scopes.waiting_for_rate == 0


def test_group_waits_for_its_rate_from_the_end_of_its_hold_until_its_last_message_is_removed(queue):
    def waiting_groups():
        return queries.describe(queue.machine.store, "q", queue.time_ms).groups_waiting_for_rate

    queue(Configure("q", group_per_second=0.001))
    fill(queue, "aa")
    taken(queue)
    queue(Nack(1, delay_ms=1_000, hold="group"))
    assert waiting_groups() == 0

    queue.advance(1_000)
    assert waiting_groups() == 1

    queue(Cancel((1, 2)))
    assert (waiting_groups(), queue.machine.next_due_ms()) == (0, None)


@pytest.mark.parametrize("scope", ["", "group_"])
def test_changed_rate_applies_at_once(queue, scope):
    queue(Configure("q", group_concurrency=0, **{f"{scope}per_second": 1_000}))
    fill(queue, "a" * 110)
    assert len(taken(queue, 200)) == 100

    queue(Configure("q", **{f"{scope}per_second": 1 / 60}))
    assert (taken(queue, after_ms=59_000), taken(queue, after_ms=1_000)) == ("", "a")
    queue(Configure("q", **{f"{scope}per_second": 10}))
    assert taken(queue, after_ms=100) == "a"


@pytest.mark.catches("closed_group_delivers_its_active_message")
@pytest.mark.parametrize(
    "closing", [ConfigureGroup("q", "a", paused=True), Configure("q", group_concurrency=2)], ids=["pause", "limit"]
)
def test_group_that_closes_before_its_turn_delivers_nothing(queue, closing):
    queue(Configure("q", group_concurrency=3))
    fill(queue, "aaa")
    assert taken(queue, 2, several=True) == "aa"
    fill(queue, "b")

    queue(closing)

    assert taken(queue) == "b"


@pytest.mark.catches("higher_group_limit_opens_no_group")
def test_higher_limit_opens_a_group_that_has_reached_the_old_limit(queue):
    queue(Configure("q", group_concurrency=2))
    fill(queue, "aaaa")
    assert taken(queue, several=True) == "aa"

    queue(Configure("q", group_concurrency=3))

    assert taken(queue, several=True) == "a"


def test_higher_limit_reaches_all_groups_in_bounded_steps(queue, monkeypatch):
    monkeypatch.setattr(group_turns, "RECHECKED_PER_ENTRY_MAX", 2)
    fill(queue, "abcdeabcde")
    taken(queue)

    queue(Configure("q", group_concurrency=2))
    steps = [queries.deliverable(queue.machine.store, "q")]
    while queue.machine.next_due_ms() <= queue.time_ms:
        queue = queue.restored()
        queue.advance(0)
        steps.append(queries.deliverable(queue.machine.store, "q"))

    assert steps == [2, 4, 5]


@pytest.mark.parametrize(("hold", "during", "limit"), [("group", "b", "group_hold"), ("queue", "", "hold")])
def test_hold_lasts_until_its_delay_ends(queue, hold, during, limit):
    queue(Configure("q", group_concurrency=0))
    fill(queue, "aa")
    taken(queue, 1)
    fill(queue, "b")

    queue(Nack(1, delay_ms=5_000, hold=hold))

    assert (taken(queue, after_ms=4_999), limited_by(queue)) == (during, limit)
    assert sorted(during + taken(queue, after_ms=1)) == ["a", "a", "b"]


@pytest.mark.parametrize(
    "change", [ConfigureGroup("q", "a", paused=True), Nack(1, delay_ms=3 * DAY_MS, hold="queue")]
)
def test_queue_with_an_exception_or_a_hold_is_not_forgotten(queue, change):
    fill(queue, "a")
    taken(queue)
    queue(change)
    queue(Ack(1) if isinstance(change, ConfigureGroup) else Cancel((1,)))

    queue.advance(IDLE_MS + FORGET_EVERY_MS)
    assert "q" in queue.machine.store.queues
    queue(ConfigureGroup("q", "a", reset=True))
    queue.advance(3 * DAY_MS)
    assert "q" not in queue.machine.store.queues


def test_delete_removes_exceptions_holds_and_their_memory(queue):
    queue(ConfigureGroup("q", "a", per_second=0.001))
    fill(queue, "aa")
    queue(Pop("q"))

    queue(Delete("q"))

    assert (queue.machine.footprint().data_bytes, queue.machine.next_due_ms()) == (0, None)


def test_exceptions_have_a_limit_that_allows_changes_and_removals(queue, monkeypatch):
    monkeypatch.setattr(capacity, "EXCEPTION_BYTES_MAX", 300)
    changes = [("a", {"paused": True}), ("b", {"paused": True}), ("a", {"burst": 2}), ("a", {"reset": True})]

    results = [queue(ConfigureGroup("q", group, **fields))["ok"] for group, fields in (*changes, changes[1])]

    assert results == [True, False, True, True, True]


def test_statistics_name_the_limit_of_the_oldest_message(queue):
    fill(queue, "aa")
    found = [limited_by(queue)]
    taken(queue)
    for change in (ConfigureGroup("q", "a", paused=True), Configure("q", concurrency=1), Configure("q", paused=True)):
        found.append(limited_by(queue))
        queue(change)

    assert [*found, limited_by(queue)] == [None, "group_concurrency", "group_paused", "concurrency", "paused"]


# Requests


@pytest.mark.parametrize("operation", ["deq", "pop"])
async def test_long_poll_waits_for_a_free_place_and_writes_nothing_meanwhile(served, operation):
    await served.ok("config", {"queue": "q", "concurrency": 1})
    await served.ok("enq_batch", {"queue": "q", "messages": [{"payload": 1}, {"payload": 2}]})
    first = await served.ok("deq", {"queue": "q"})
    proposed, poll = served.node.proposed, asyncio.create_task(served.ok(operation, {"queue": "q", "wait": 30}))
    await eventually(lambda: served.wait_lists.waiting)
    assert ((await served.ok(operation, {"queue": "q"}))["reason"], served.node.proposed) == ("empty", proposed)

    await served.ok("ack", {"msg_id": first["msg_id"]})

    assert (await poll)["msg_id"] == "2"


async def test_exceptions_and_holds_are_listed_until_they_are_removed(served):
    async def listed(**query):
        page = (await served.get("exceptions", queue="q", **query))[1]
        rows = [row for row in page["exceptions"] if row.pop("settings_version")]
        return [{name: value for name, value in row.items() if value} for row in rows], page["next"]

    await served.ok("push", {"queue": "q", "payload": 1, "group": "b"})
    await served.ok("nack", {**await served.delivery("q"), "delay": 60, "hold": "group"})
    await served.ok("config", {"queue": "q", "group": "a", "concurrency": 5, "burst": 2})
    await served.ok("config", {"queue": "q", "group": "a", "per_second": 0.5, "burst": 0, "concurrency": None})

    assert await listed(limit=1) == ([{"group": "a", "concurrency": 5, "per_second": 0.5}], "a")
    assert await listed(after="a") == ([{"group": "b", "held_for_s": pytest.approx(60, abs=1)}], None)
    await served.ok("config", {"queue": "q", "group": "a", "reset": True})
    await served.ok("config", {"queue": "q", "group": "b", "paused": False})
    assert await listed() == ([], None)


@pytest.mark.parametrize(
    ("operation", "body"),
    [
        ("config", {"reset": True}),
        ("config", {"group": "a", "reset": True, "paused": False}),
        ("config", {"group": "a", "visibility": 5}),
        ("config", {"group": "a", "group_concurrency": 2}),
        ("config", {"group": "", "paused": True}),
        ("config", {"per_second": -1}),
        ("config", {"group_per_second": 1e-9}),
        ("config", {"burst": 1.5}),
        ("config", {"queue": "q.fifo", "group_concurrency": 0}),
        ("config", {"queue": "q.fifo", "group": "a", "concurrency": 2}),
        ("nack", {"msg_id": "1", "receipt": "1", "hold": "queue"}),
        ("nack", {"msg_id": "1", "receipt": "1", "delay": 1, "hold": "all"}),
        ("nack", {"msg_id": "1", "receipt": "1", "delay": 1, "hold": "group"}),
        ("reject", {"msg_id": "1", "receipt": "1", "delay": 1, "hold": "group"}),
        ("reject", {"msg_id": "1", "receipt": "1", "delay": 1}),
    ],
    ids=str,
)
async def test_invalid_combination_gets_400_and_changes_nothing(served, operation, body):
    await served.ok("push", {"queue": "default", "payload": 1})
    await served.ok("deq")
    before = list(served.node.machine.inner.snapshot())[1:]

    assert (await served.post(operation, body))[0] == 400
    assert list(served.node.machine.inner.snapshot())[1:] == before


async def test_settings_can_be_sent_back_while_a_member_is_older(not_upgraded):
    assert (await not_upgraded.ok("config", (await not_upgraded.get("stats"))[1]["settings"]))["ok"]
