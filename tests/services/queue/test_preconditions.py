"""Tests that a request with `as_of`, `source` or `if_version` affects only what its sender has seen."""

import random

import pytest

from mufakat_server.services.base.replicated.versions import KNOWN, MARKS_SINCE, WALK_SINCE
from mufakat_server.services.queue.api.preconditions import parse_mark
from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.model.details import NO_DETAILS
from mufakat_server.services.queue.replicated.model.messages import DEAD, DELAYED, IN_FLIGHT, READY
from mufakat_server.services.queue.replicated.moves import apply
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn, Step
from mufakat_server.services.queue.replicated.storage.preconditions import mark_of, settings_version
from mufakat_server.services.queue.replicated.sweeps import scanning
from mufakat_server.services.queue.replicated.sweeps.commands import ContinueSweep, StartSweep, fields_of
from tests.services.queue.driver import Driver
from tests.services.queue.move_tools import begin, fail_first, found, go_on, put, ready

SEEDS = range(4)


def mark(queues):
    return parse_mark(mark_of(queues.machine.store))


def sweep(step, as_of):
    return StartSweep(step.OP, fields_of(step), as_of)


class World:
    """The dead-letter queue `q` of `a` and `b`, with random traffic. All entries have the same time, unless a delay
    is to end. A second replica is restored from a snapshot at random moments, and must agree."""

    def __init__(self, seed):
        self.choices, self.queues = random.Random(seed), Driver()
        self.twin, self.deliveries, self.watched = self.queues.restored(), [], {}
        for name in "ab":
            self.apply(commands.Configure(name, dead_letter_queue="q"))
        self.apply(commands.Configure("q", group_concurrency=self.choices.choice((1, 1, 1, 2))))
        self.apply(commands.Configure("to"))
        for _ in range(3):
            self.apply(commands.Enqueue("q", b"1", group="g"))
            fail_first(self.apply, "q")
        self.churn(40)

    @property
    def store(self):
        return self.queues.machine.store

    def messages(self, queue="q"):
        return {id: each for id, each in self.store.messages.items() if each.queue == queue}

    def look(self, state, *, group="", source=""):
        """Returns a mark. `watched` then has the messages that were shown, until they change their state."""
        self.watched = {
            id: each
            for id, each in self.messages().items()
            if each.state == state
            and group in ("", each.group)
            and source in ("", (each.details or NO_DETAILS).source)
        }
        return mark(self.queues)

    def apply(self, command, after_ms=0):
        if self.choices.random() < 0.2:
            self.twin = self.queues.restored()
        result = self.queues(command, after_ms)
        assert (self.twin(command, after_ms), self.twin.state()) == (result, self.queues.state())
        now = self.messages()
        self.watched = {id: each for id, each in self.watched.items() if id in now and now[id].state == each.state}
        return result

    def churn(self, count):
        choose = self.choices.choice
        for _ in range(count):
            fields = {"group": choose(("", "", "g", "h")), "priority": choose((0, 0, 5))}
            match choose(("send", "send", "forward", "forward", "receive", "receive", "end", "end", "other")):
                case "send":
                    self.apply(commands.Enqueue("q", b"1", delay_ms=choose((0, 0, 50)), **fields))
                case "forward":
                    self.apply(commands.Enqueue(source := choose("ab"), b"1", **fields))
                    if choose((True, True, False)):
                        for each in self.apply(commands.Dequeue(source))["messages"]:
                            self.apply(commands.Reject(int(each["msg_id"]), each["receipt"]))
                case "receive":
                    self.deliveries += self.apply(commands.Dequeue("q"))["messages"]
                case "end" if self.deliveries:
                    each = self.deliveries.pop(self.choices.randrange(len(self.deliveries)))
                    ids = int(each["msg_id"]), each["receipt"]
                    self.apply(choose((commands.Reject(*ids), commands.Nack(*ids), commands.Nack(*ids, 50))))
                case "other":
                    self.apply(
                        commands.Redrive("q", ids=tuple(self.choices.sample(range(1, 30), 5))), choose((0, 60))
                    )

    def affected_by(self, command):
        """Applies a step, checks that it affects only watched messages, and returns its result and their ids."""
        before, watched = self.messages(), dict(self.watched)
        result = self.apply(command)
        after = self.messages()
        affected = [id for id, each in before.items() if id not in after or after[id].state != each.state]
        assert set(affected) <= set(watched)
        return result, affected


@pytest.mark.long
@pytest.mark.parametrize("group", ["", "g"])
@pytest.mark.parametrize("state", [READY, DELAYED, DEAD, "redrive"])
def test_a_sweep_affects_exactly_the_messages_that_have_stayed_in_their_state_since_the_mark(
    state, group, monkeypatch
):
    monkeypatch.setattr(scanning, "SWEEP_PER_ENTRY_MAX", 2)
    total = 0
    for seed in SEEDS:
        world = World(seed)
        step = (
            commands.Redrive("q", group=group) if state == "redrive" else commands.Purge("q", (state,), group=group)
        )
        as_of = world.look(DEAD if state == "redrive" else state, group=group)
        world.churn(12)

        result, affected = world.affected_by(sweep(step, as_of))
        while int(result.get("sweep_id", 0)) in world.queues.features.sweeps.running:
            world.churn(2)
            affected += world.affected_by(ContinueSweep(int(result["sweep_id"])))[1]

        assert result["ok"] and not world.watched
        total += len(affected)
    assert total


@pytest.mark.long
@pytest.mark.parametrize("group", ["", "g"])
@pytest.mark.parametrize(("source", "is_marked"), [("", True), ("a", True), ("a", False)])
def test_a_selective_move_takes_exactly_its_messages_in_order(source, is_marked, group, monkeypatch):
    monkeypatch.setattr(apply, "WALKED_PER_ENTRY_MAX", 5)
    total = 0
    for seed in SEEDS:
        world = World(seed)
        as_of = world.look(READY, group=group, source=source)
        world.churn(12 * is_marked)
        shown = dict(world.watched)
        move_id = int(world.apply(Move("q", "to", 0, 5, group, source, as_of * is_marked))["move_id"])

        for number in range(300):
            if (move := found(world.queues, move_id)).state != "running":
                break
            is_blocked = apply.is_blocked(world.store, move)
            _, moved = world.affected_by(MoveOn((Step(move_id, move.moved, world.choices.choice((1, 3))),)))
            assert not (is_blocked and moved)
            world.churn(number < 10)
            if is_blocked:
                world.apply(commands.Purge("q", (IN_FLIGHT, DELAYED)))

        arrived = world.messages("to")
        assert (move.state, move.moved, move.count, world.watched) == ("completed", len(arrived), len(arrived), {})
        for name in "gh" if world.store.queues["q"].settings.group_concurrency == 1 else "":
            ids = [id for id, each in arrived.items() if each.group == name]
            assert sorted(ids, key=lambda id: arrived[id].position(id)) == sorted(
                ids, key=lambda id: shown[id].position(id)
            )
        total += len(arrived)
    assert total


@pytest.mark.parametrize(("version", "moved"), [(WALK_SINCE - 1, [b"2", b"1"]), (KNOWN, [b"1"])])
def test_a_move_leaves_a_newer_message_that_has_got_ahead(queue, version, moved):
    """The newer message returns from its consumer to the front of the queue."""
    queue.version = version
    put(queue, "q", b"0", b"1", group="g")
    (first,) = queue(commands.Dequeue("q"))["messages"]
    move_id = begin(queue, "q", "to")
    put(queue, "q", b"2")
    (newer,) = queue(commands.Dequeue("q"))["messages"]
    queue(commands.Ack(int(first["msg_id"]), first["receipt"]))
    queue(commands.Nack(int(newer["msg_id"]), newer["receipt"]))

    assert go_on(queue, move_id)[0] == "completed"
    assert ready(queue, "to") == moved


def test_a_selective_move_waits_for_a_running_message_of_its_group(queue):
    put(queue, "q", b"0", b"1", group="g")
    (first,) = queue(commands.Dequeue("q"))["messages"]
    move_id = int(queue(Move("q", "to", 0, 5, as_of=mark(queue)))["move_id"])

    assert go_on(queue, move_id) == ("running", 0, None)
    assert all(apply.is_blocked(each.machine.store, found(each, move_id)) for each in (queue, queue.restored()))
    queue(commands.Nack(int(first["msg_id"]), first["receipt"]))

    assert not apply.is_blocked(queue.machine.store, found(queue, move_id))
    assert go_on(queue, move_id) == ("completed", 1, None)
    assert (ready(queue, "q"), ready(queue, "to")) == ([b"0"], [b"1"])


def recreate(queues):
    queues(commands.Delete("q"))
    put(queues, "q", b"2")


CHANGES = {
    "send": (lambda queues: put(queues, "q", b"2"), False),
    "batch": (lambda queues: queues(commands.EnqueueBatch(*commands.rows_of([commands.Enqueue("q", b"2")]))), False),
    "older message moves in": (lambda queues: go_on(queues, begin(queues, "other", "q")), False),
    "recreate": (recreate, False),
    "failure": (lambda queues: fail_first(queues, "q"), True),
    "send elsewhere": (lambda queues: put(queues, "other", b"2"), True),
    "send and drain": (lambda queues: (put(queues, "q", b"2"), ready(queues, "q")), True),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_delete_is_refused_if_it_could_take_a_later_arrival(queue, change):
    put(queue, "other", b"0")
    put(queue, "q", b"1")
    as_of, (act, is_deleted) = mark(queue), CHANGES[change]
    act(queue)

    for each in (queue.restored(), queue):
        assert each(sweep(commands.Delete("q"), as_of)).get("reason") == (None if is_deleted else "changed")
        assert ("q" not in each.machine.store.queues) == is_deleted


def test_a_purge_of_deliveries_is_refused_while_a_later_one_runs(queue):
    put(queue, "q", b"1", b"2")
    queue(commands.Dequeue("q"))
    purge = sweep(commands.Purge("q", (IN_FLIGHT,)), mark(queue))
    (later,) = queue(commands.Dequeue("q"))["messages"]

    assert queue.restored()(purge) == queue(purge) == {"ok": False, "reason": "changed"}
    queue(commands.Nack(int(later["msg_id"]), later["receipt"]))
    assert (queue(purge)["purged"], ready(queue, "q")) == (1, [b"2"])


def test_older_log_versions_take_no_stamps(queue):
    queue.version = MARKS_SINCE - 1
    put(queue, "q", b"1")
    fail_first(queue, "q")

    store = queue.machine.store
    assert (store.last_stamp, store.messages[1].details.stamp, store.queues["q"].counters.last_arrival) == (0, 0, 0)


def test_a_restored_replica_has_the_same_versions(queue):
    queue(commands.Configure("q", 5_000, retry_ms=0, per_second=2, labels=(("team", "a"),), dead_letter_queue="d"))
    queue(commands.ConfigureGroup("q", "g", 2, 3, paused=True))

    here, there = (
        [settings_version(each.machine.store.queues.get(name), group) for name in "qdx" for group in ("", "g")]
        for each in (queue, queue.restored())
    )

    assert here == there
    assert len(set(here)) == 4


# The API

SWEEPS = {"purge": {}, "redrive": {}, "delete": {}, "move": {"to": "to"}}


@pytest.mark.parametrize("path", SWEEPS)
async def test_a_mark_is_never_dropped(served, path):
    """A mark that begins with 0 is from before log version 22. It cannot tell the messages apart."""
    await served.ok("push", {"queue": "q", "payload": 1})
    fresh = (await served.get("stats", queue="q"))[1]["mark"]
    body = {"queue": "q", "as_of": "0.1.0", **SWEEPS[path]}

    assert await served.ok(path, body) == {"ok": False, "reason": "changed"}
    assert (await served.ok(path, body | {"as_of": "99.1.0"}))["reason"] == "changed"
    for invalid in (None, "", "1"):
        assert (await served.post(path, body | {"as_of": invalid}))[0] == 400
    assert (await served.get("stats", queue="q"))[1]["ready"] == 1
    assert (await served.ok(path, body | {"as_of": fresh}))["ok"]


async def test_a_purge_spares_a_message_that_has_died_since(served):
    for payload in (1, 2):
        await served.ok("push", {"queue": "q", "payload": payload, "group": "g"})
    await served.ok("reject", await served.delivery("q"))
    _, shown = await served.get("stats", queue="q", group="g")
    await served.ok("reject", await served.delivery("q"))
    body, key = {"queue": "q", "state": "dead", "as_of": shown["mark"]}, {"Idempotency-Key": "k"}

    assert (await served.ok("purge", body, headers=key))["purged"] == shown["dead"] == 1
    assert (await served.post("purge", body | {"as_of": "1.1.0"}, headers=key))[1][
        "reason"
    ] == "idempotency_key_reused"
    assert [each["payload"] for each in (await served.get("peek", queue="q", state="dead"))[1]["messages"]] == [2]


@pytest.mark.parametrize("subject", [{"queue": "q"}, {"queue": "q", "group": "g"}], ids=["queue", "group"])
async def test_settings_change_only_if_they_are_those_that_were_shown(served, subject):
    async def shown():
        return {**subject, "if_version": (await served.get("stats", **subject))[1]["settings_version"]}

    await served.ok("config", subject | {"concurrency": 2})
    first = await shown()
    await served.ok("push", {"queue": "q", "payload": 1})
    assert (await served.ok("config", first | {"paused": True}))["ok"]
    assert await served.ok("config", first | {"paused": False}) == {"ok": False, "reason": "changed"}
    second = await shown()
    rows = (await served.get("exceptions", queue="q"))[1]["exceptions"]
    assert [each["settings_version"] for each in rows] == [second["if_version"]] * ("group" in subject)
    await served.ok("delete", {"queue": "q"})

    assert (await served.ok("config", second | {"concurrency": 3}))["reason"] == "changed"
    assert not (await served.get("stats", queue="q"))[1]["exists"]


async def test_a_group_without_an_exception_has_a_row_with_its_version(served):
    await served.ok("config", {"queue": "q", "group": "other", "paused": True})
    (row,) = (await served.get("exceptions", queue="q", group="g"))[1]["exceptions"]
    body = {"queue": "q", "group": "g", "concurrency": 2, "if_version": row["settings_version"]}

    assert (row["group"], row["concurrency"], row["paused"]) == ("g", None, False)
    assert [(await served.ok("config", body))["ok"] for _ in range(2)] == [True, False]


async def test_a_replaced_schedule_is_not_deleted(served):
    async def scheduled(payload):
        await served.ok("schedule", {"name": "s", "queue": "q", "payload": payload, "every": 3600})
        return {"name": "s", "if_version": (await served.get("schedules"))[1]["schedules"][0]["version"]}

    first, second = await scheduled(1), await scheduled(2)

    assert await served.ok("unschedule", first) == {"ok": False, "reason": "changed"}
    assert [(await served.ok("unschedule", second))["deleted"] for _ in range(2)] == [True, False]


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("config", {"queue": "q", "paused": True, "if_version": "none"}),
        ("config", {"queue": "q", "group": "g", "reset": True, "if_version": "none"}),
        ("unschedule", {"name": "s", "if_version": "1"}),
        ("move", {"queue": "q", "source": "a"}),
    ],
)
async def test_the_other_preconditions_cannot_be_null(served, path, body):
    assert (await served.post(path, body | {[*body][-1]: None}))[0] == 400
    assert not served.node.applied
