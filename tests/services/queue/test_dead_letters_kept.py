"""Tests that no default drops a dead letter, and that too many of them stop only the sends of their own queue."""

import random

import pytest

from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.room import AMPLE, SetRoom
from mufakat_server.services.base.replicated.versions import DEAD_KEPT_SINCE, KNOWN, SHARES_SINCE, RaiseVersion
from mufakat_server.services.queue.replicated import machine
from mufakat_server.services.queue.replicated.inspection import queries
from mufakat_server.services.queue.replicated.model.commands import (
    AckThen,
    Configure,
    Dequeue,
    Enqueue,
    EnqueueBatch,
    Purge,
    Redrive,
    Reject,
)
from mufakat_server.services.queue.replicated.model.messages import DEAD
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn, Step
from mufakat_server.services.queue.replicated.schedules.commands import Fire, Firing, Schedule
from tests.services.log import Log

MIB, GIB, DAY = 1 << 20, 1 << 30, 86_400_000
#: All messages share one payload, so a large backlog needs little memory. Each counts as exactly 1 MiB.
LARGE = b"x" * (MIB - 300)
ROW = ("q", b"1", 0, 0, 0)


def fail(queue, count, name="q", payload=LARGE):
    """Sends and rejects up to `count` messages. Returns the error of the first refused send, or None."""
    for _ in range(count):
        if not (sent := queue(Enqueue(name, payload)))["ok"]:
            return sent
        (message,) = queue(Dequeue(name))["messages"]
        assert queue(Reject(int(message["msg_id"])))["ok"]
    return None


def stats(queue, name="q"):
    return queries.describe(queue.machine.store, name, queue.time_ms)


def before_the_upgrade():
    log = Log("queue")
    log(RaiseVersion(DEAD_KEPT_SINCE - 1))
    return log


def dead_in(log, name="q"):
    return len(log.machine.inner.store.queues[name].dead)


@pytest.mark.long
def test_no_count_limit_drops_a_dead_letter(queue):
    queue(Configure("q", max_deliveries=1, visibility_ms=1))
    for _ in range(101):
        queue(EnqueueBatch((ROW,) * 1_000))
        queue(Dequeue("q", 1_000))
        while queue.machine.next_due_ms() is not None:
            queue.advance(1)

    assert stats(queue).dead == 101_000


def test_no_size_age_or_lowered_limit_drops_a_dead_letter(queue):
    queue(Configure("q", message_ttl_ms=1_000))
    assert fail(queue, 200) is None and fail(queue, 1, "unconfigured") is None

    queue.machine.limits.set([("disk_bytes_max", MIB), ("memory_bytes_max", MIB), ("bytes_max", MIB)])
    queue(Configure("q", max_bytes=1))
    for _ in range(3):
        queue.advance(400 * DAY)

    assert (stats(queue).dead, stats(queue, "unconfigured").dead) == (200, 1)
    assert len(queue.all_pages("dead", 100)) == 200
    assert queue.machine.next_due_ms() is None


def test_scarce_memory_and_disk_drop_no_dead_letter():
    log = Log("queue")
    log(RaiseVersion(DEAD_KEPT_SINCE))
    fail(log, 3)

    log(SetRoom(1, 1))
    log.advance(DAY)

    assert dead_in(log) == 3


def test_failing_queue_leaves_half_of_scarce_memory_to_the_others():
    log = Log("queue")
    log(RaiseVersion(DEAD_KEPT_SINCE))
    log(SetRoom(6_000, AMPLE))

    error = fail(log, 99, payload=b"x" * 200)

    assert dead_in(log) == 7 and log(Enqueue("healthy", b"1"))["ok"]
    assert "half of `memory_room_bytes`" in error["detail"] and "more memory" in error["detail"]
    assert log.restored()(Enqueue("q", b"1")) == error
    log(SetRoom(AMPLE, AMPLE))
    assert log(Enqueue("q", b"1"))["ok"]


@pytest.mark.parametrize(
    ("limits", "max_bytes", "payload", "count", "named"),
    [
        ({}, None, LARGE, 1_025, "disk_bytes_max"),
        ({}, 5 * MIB, LARGE, 6, "max_bytes"),
        ({"disk_bytes_max": 8 * MIB}, 5 * MIB, LARGE, 5, "disk_bytes_max"),
        ({"bytes_max": 8 * MIB}, None, LARGE, 5, "bytes_max"),
        ({"memory_bytes_max": 19_000}, None, LARGE, 11, "memory_bytes_max"),
        ({"memory_bytes_max": 13_800}, None, b"x" * 200, 7, "memory_bytes_max"),
    ],
    ids=["default", "own limit", "disk", "all bytes", "memory of large payloads", "memory of small payloads"],
)
def test_failing_queue_stops_its_own_sends(queue, limits, max_bytes, payload, count, named):
    queue.machine.limits.set(limits.items())
    queue(Configure("q", max_bytes=max_bytes))
    assert fail(queue, count - 1, payload=payload) is None
    assert stats(queue).dead_fullness == 1

    error = fail(queue, 2, payload=payload)

    assert (error["reason"], stats(queue).dead) == ("quota", count) and stats(queue).dead_fullness > 1
    for part in (
        "dead letters of the queue `q`",
        "queue redrive q",
        "queue purge q --state dead",
        f"raise `{named}`",
    ):
        assert part in error["detail"]
    assert queue(Enqueue("healthy", payload))["ok"]


@pytest.fixture
def stopped(queue):
    """The queue `q` has too many dead letters. Message 1 of `q` and message 2 of `other` are in flight."""
    queue(Configure("q", max_bytes=4 * MIB))
    queue(Enqueue("q", b"1", dedup_id="first", until_done=True))
    queue(EnqueueBatch((("other", *ROW[1:]),) * 2))
    queue(Dequeue("q"))
    queue(Dequeue("other"))
    assert fail(queue, 9) is not None
    return queue.restored()


@pytest.mark.parametrize(
    "command",
    [
        Enqueue("q", b"1"),
        Enqueue("q", b"1", group="g", delay_ms=5),
        EnqueueBatch((("other", *ROW[1:]), ROW)),
        EnqueueBatch((ROW,), (("g", "", False, b""),)),
        AckThen(2, None, (ROW,)),
        AckThen(1, None, (ROW, ROW)),
    ],
    ids=["send", "send with details", "batch", "batch with details", "then", "then with two"],
)
def test_each_kind_of_send_is_refused_without_an_effect(stopped, command):
    before = stopped.state()

    assert "dead letters of the queue `q`" in stopped(command)["detail"]
    assert stopped.state() == before


def test_commands_that_add_no_message_succeed(stopped):
    assert stopped(Enqueue("q", b"1", dedup_id="first", until_done=True))["duplicate"]
    assert stopped(AckThen(1, None, (ROW,)))["ok"]


def test_schedule_waits_and_a_move_fails(stopped):
    stopped(Schedule("s", *ROW, "", "UTC", 1_000, "last", 0, 0))
    stopped(Fire((Firing("s", stopped.features.schedules.get("s").revision, (1,), 0, 1, 2),), 3))
    move_id = int(stopped(Move("other", "q", 0, 0))["move_id"])
    stopped(MoveOn((Step(move_id, 0, 9),)))

    assert (stopped.features.schedules.get("s").outcome, stopped.features.moves.get(move_id).trouble) == (
        "refused",
        "queue_full",
    )
    assert (stats(stopped).ready, stats(stopped, "other").ready) == (0, 1)


def test_stopped_dead_letter_queue_leaves_new_dead_letters_in_their_source(stopped):
    stopped(Configure("other", dead_letter_queue="q"))

    stopped(Reject(2))

    assert (stats(stopped, "other").dead, stats(stopped).ready) == (1, 0)


@pytest.mark.parametrize(
    "remedy", [Redrive("q"), Purge("q", (DEAD,)), Configure("q", unset=("max_bytes",))], ids=lambda each: each.OP
)
def test_refused_send_succeeds_with_the_same_key_after_a_remedy(remedy):
    log = Log("queue")
    log(RaiseVersion(DEAD_KEPT_SINCE))
    log(Configure("q", max_bytes=2 * MIB + 1_000))
    first = log(Enqueue("q", b"1", delay_ms=DAY), "done")
    fail(log, 9)
    assert log(Enqueue("q", b"1"), "refused")["reason"] == "quota"
    assert log(Enqueue("q", b"1", delay_ms=DAY), "done") == {**first, "replayed": True}

    log(remedy)

    assert log(Enqueue("q", b"1"), "refused")["ok"]


def test_dead_letter_queue_counts_towards_the_half_and_can_be_moved_back(queue):
    queue.machine.limits.set([("disk_bytes_max", 9 * MIB)])
    queue(Configure("q", dead_letter_queue="failed"))

    error = fail(queue, 9)

    assert stats(queue).dead_elsewhere == 5 and "`dead_letter_queue`" in error["detail"]
    assert "mufakat queue move" in error["detail"] and "redrive" not in error["detail"], "a redrive would find none"
    assert "failed" not in error["detail"], "the client may not be allowed to see that name"
    assert stats(queue.restored()).dead_fullness == stats(queue).dead_fullness > 1
    queue(MoveOn((Step(int(queue(Move("failed", "", 0, 0))["move_id"]), 0, 9),)))
    assert (stats(queue).ready, stats(queue).dead_fullness) == (5, 0)


@pytest.mark.parametrize(("version", "counts"), [(SHARES_SINCE - 1, [129, 129, 6]), (KNOWN, [129, 113, 17])])
def test_failing_queues_leave_space_to_the_healthy_ones(queue, version, counts):
    queue.version = version
    queue.machine.limits.set([("disk_bytes_max", 256 * MIB)])

    errors = [fail(queue, 999, name)["detail"] for name in "abc"]

    assert [stats(queue, name).dead for name in "abc"] == counts
    assert ("its share" if version == KNOWN else "the messages of all queues") in errors[2]
    assert queue(Enqueue("healthy", LARGE))["ok"]


# Limits that a user has set


@pytest.mark.parametrize("setting", [{"max_dead_bytes": 64 * MIB}, {"dead_ttl_ms": 14 * DAY}], ids=str)
def test_old_default_can_be_set_and_unset(queue, setting):
    for name in ("limited", "unset"):
        queue(Configure(name, **setting))
    queue(Configure("unset", unset=tuple(setting)))
    queue(Configure("limited", visibility_ms=5_000))
    queue = queue.restored()
    for name in ("limited", "unset"):
        fail(queue, 65, name)

    queue.advance(14 * DAY)

    assert stats(queue, "limited").dead == (0 if "dead_ttl_ms" in setting else 64)
    assert stats(queue, "unset").dead == 65
    assert not queue.machine.store.queues["unset"].is_configured


async def test_api_shows_and_accepts_unset_limits(served):
    async def shown():
        settings = (await served.get("stats"))[1]["settings"]
        return {name: settings[name] for name in old}

    old = {"max_dead": 100_000, "max_dead_bytes": 64 * MIB, "dead_ttl": 14 * 86_400}
    await served.ok("enq", {"value": 1})
    await served.ok("reject", await served.delivery())
    await served.ok("config", (await served.get("stats"))[1]["settings"])
    assert await shown() == dict.fromkeys(old)
    assert (await served.get("peek", state="dead"))[1]["messages"][0]["expires_in_s"] is None

    assert (await served.ok("config", old))["removes"] == {"messages": 0, "dead": 0, "expiring": 1}
    assert await shown() == old
    assert await served.ok("config", dict.fromkeys(old, "default")) == {"ok": True}
    assert await shown() == dict.fromkeys(old)


async def test_metric_names_the_queue_before_it_stops(served):
    await served.ok("config", {"max_bytes": 1_000})
    await served.ok("enq", {"value": "x" * 300})
    await served.ok("reject", await served.delivery())

    labels = {"limit": "max_bytes", "queue": "default"}
    ratio = served.host.metrics.registry.get_sample_value("mufakat_queue_dead_fullness_ratio", labels)

    assert 0.5 < ratio == (await served.get("stats"))[1]["dead_fullness"] < 1


# The upgrade


@pytest.mark.parametrize(
    ("limits", "value"),
    [
        ({}, None),
        ({"dead_bytes_max": 128 * MIB}, None),
        ({"dead_bytes_max": 2 * GIB + 150, "bytes_max": 4 * GIB + 300}, None),
        ({"dead_bytes_max": 4 * MIB, "bytes_max": 8 * MIB}, 4 * MIB),
    ],
    ids=["unset", "old default", "converted from version 0", "chosen"],
)
def test_upgrade_keeps_only_a_chosen_group_limit(limits, value):
    def shown():
        limit = log.restored().machine.limits.described({}, log.machine.version)["dead_bytes_max"]
        return None if limit["follows"] == "disk_bytes_max" else limit["value"]

    log = before_the_upgrade()
    log(SetLimits(tuple(limits.items())))
    assert shown() == limits.get("dead_bytes_max", 128 * MIB)

    log(RaiseVersion(DEAD_KEPT_SINCE))
    assert shown() == value

    log(SetLimits((("dead_bytes_max", 128 * MIB),)))
    log(RaiseVersion(DEAD_KEPT_SINCE))
    assert shown() == 128 * MIB


def test_upgrade_cancels_the_deadlines_of_the_old_default():
    log = before_the_upgrade()
    ttls = {"unset": None, "old default": 14 * DAY, "chosen": 13 * DAY}
    for name, ttl_ms in ttls.items():
        log(Configure(name, dead_ttl_ms=ttl_ms))
        fail(log, 1, name, b"1")
    log(RaiseVersion(DEAD_KEPT_SINCE), passed_ms=DAY)

    for each in (log.restored(), log):
        each.advance(20 * DAY)
        assert [dead_in(each, name) for name in ttls] == [1, 1, 0]
        assert each.machine.next_due_ms() is None


@pytest.mark.parametrize("seed", range(3))
def test_replicas_agree_if_one_is_restored_at_each_step_of_the_upgrade(seed, monkeypatch):
    """An entry removes only one message here. So a due time from the old rules would change the order of removal."""
    monkeypatch.setattr(machine, "DUE_PER_ENTRY_MAX", 1)
    rng, log = random.Random(seed), before_the_upgrade()
    for name in "abcdef":
        log(Configure(name, message_ttl_ms=rng.randint(15, 30) * DAY, dead_ttl_ms=rng.choice((None, None, 16 * DAY))))
        fail(log, 2, name, b"1")
        log(EnqueueBatch(((name, *ROW[1:]),) * 2), passed_ms=1_000)
    replicas = [log, log.restored()]

    for command, passed_ms in [(RaiseVersion(DEAD_KEPT_SINCE), 1), *[(Configure("z"), 40 * DAY)] * 25]:
        for each in replicas:
            each(command, passed_ms=passed_ms)
        assert len({tuple(each.machine.snapshot()) for each in replicas}) == 1
        replicas.append(log.restored())

    assert not any(each.ready for each in log.machine.inner.store.queues.values())
