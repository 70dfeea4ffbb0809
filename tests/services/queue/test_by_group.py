"""Tests the statistics, peeks, purges, redrives and moves of one message group, and the list of the largest."""

import asyncio
import gc
import random
import sys
from collections import Counter
from collections.abc import Callable
from itertools import count, product

import pytest

from mufakat_server.services.queue.api import group_listing
from mufakat_server.services.queue.replicated import machine
from mufakat_server.services.queue.replicated.delivery import group_turns
from mufakat_server.services.queue.replicated.indexes import message_groups
from mufakat_server.services.queue.replicated.inspection import queries
from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    Configure,
    ConfigureGroup,
    Dequeue,
    Enqueue,
    EnqueueBatch,
    Nack,
    Purge,
    Redrive,
    Reject,
    rows_of,
)
from mufakat_server.services.queue.replicated.model.messages import DEAD, DELAYED, IN_FLIGHT, READY, WAITING, Message
from mufakat_server.services.queue.replicated.moves.apply import is_blocked
from mufakat_server.services.queue.replicated.moves.commands import CancelMove, Move, MoveOn, Step
from mufakat_server.services.queue.replicated.persistence import snapshots
from mufakat_server.services.queue.replicated.sweeps import scanning
from mufakat_server.services.queue.replicated.sweeps.commands import ContinueSweep, StartSweep, SweepStep, fields_of
from tests.services.queue.driver import Driver
from tests.services.queue.move_tools import begin, found, go_on, put, ready
from tests.tiers import seeds

QUEUES, GROUPS = ("q", "r.fifo"), ("a", "b", "c")


def start(step: SweepStep) -> StartSweep:
    return StartSweep(step.OP, fields_of(step))


def scan(queue: Driver, name: str, group: str, *states: int) -> list[int]:
    """The naive twin of the indexes. Sorts ready messages by position, and all others by id."""
    store = queue.machine.store
    there = [
        (each.position(id) if each.state == READY else id, id)
        for id, each in store.messages.items()
        if (each.queue, each.group) == (name, group) and each.state in states and not store.is_leftover(id, each)
    ]
    return [id for _, id in sorted(there)]


def peeked(queue: Driver, name: str, group: str, state: str) -> list[int]:
    ids, after = [], None
    while True:
        page = queries.peek(queue.machine.store, name, state, 2, queue.time_ms, after, wall_ms=0, group=group)
        ids += [int(each.msg_id) for each in page.messages]
        if page.next is None:
            return ids
        after = queries.parse_cursor(page.next, state)


# Generated histories


class History:
    """Applies random commands to two replicas, one of which is often restored from a snapshot."""

    def __init__(self, seed: int) -> None:
        self.rng, self.real, self.twin = random.Random(seed), Driver(), Driver()
        self.seen: Counter[str] = Counter()

    def __call__(self, command):
        answer = self.real(command)
        assert answer == self.twin(command)
        return answer

    def messages(self) -> dict[int, Message]:
        return dict(self.real.machine.store.messages.items())

    def change(self) -> None:
        choice, name = self.rng.choice, self.rng.choice(QUEUES)
        id = choice([id for id, each in self.messages().items() if each.state == IN_FLIGHT] or [0])
        new = [
            Enqueue(name, b"1", choice((0, 0, 5)), choice((0, 0, 900)), group=choice(("", *GROUPS))) for _ in "123"
        ]
        limits = {"paused": choice((True, False, False)), "per_second": choice((0, 0, 0.001))}
        settings = Configure("q", group_concurrency=choice((0, 1, 2))), ConfigureGroup(name, choice(GROUPS), **limits)
        self(choice([
            *new, *[EnqueueBatch(*rows_of(new))] * 2, *[Dequeue(name, 3, 2_000, several=choice((True, False)))] * 4,
            Ack(id), Nack(id), Nack(id, delay_ms=900), *[Reject(id)] * 3, choice(settings),
        ]))  # fmt: skip
        passed_ms = choice((0, 0, 0, 500))
        self.real.advance(passed_ms)
        self.twin.advance(passed_ms)
        if self.rng.random() < 0.1:
            self.restore()

    def restore(self) -> None:
        assert self.real.state() == self.twin.state()
        self.twin = self.real.restored()

    def sweep(self, step: Purge | Redrive, states: tuple[int, ...]) -> None:
        """Other commands run between the steps. A step may only affect what the sweep found at its start."""
        allowed = set(scan(self.real, step.queue, step.group, *states))
        owed, command, total = set(allowed), start(step), len(allowed)
        while True:
            before, answer = self.messages(), self(command)
            affected = {id for id, each in before.items() if self.messages().get(id) != each}
            assert affected <= allowed and len(affected) <= scanning.SWEEP_PER_ENTRY_MAX
            assert answer.get("count", total) == total
            self.seen[step.OP] += len(affected)
            command = ContinueSweep(int(answer["sweep_id"])) if "sweep_id" in answer else command
            if not self.real.machine.features.sweeps.running:
                break
            self.restore()
            self.change()
            owed &= set(scan(self.real, step.queue, step.group, *states))
        assert owed.isdisjoint(scan(self.real, step.queue, step.group, *states))

    def move(self, name: str, to: str, group: str) -> None:
        """When the move stops, only the order of a group may keep a message back."""
        store = self.real.machine.store
        owed = {id for each in ([group] if group else ("", *GROUPS)) for id in scan(self.real, name, each, READY)}
        answer = self(Move(name, to, 0, 1, group))
        assert answer["count"] == len(owed)
        for number in count():
            assert number < 1_000, "the move does not stop"
            move = found(self.real, int(answer["move_id"]))
            if move.state != "running" or (is_blocked(store, move) and not store.dispatcher.group_turns.rechecks):
                break
            before = self.messages()
            self(MoveOn((Step(move.id, move.moved, 2),)))
            moved = {id: each for id, each in before.items() if self.messages()[id].queue != each.queue}
            assert all(each.state == READY and group in ("", each.group) for each in moved.values())
            self.seen["move"] += len(moved)
            self.restore()
            self.change()
            owed &= {id for id, each in self.messages().items() if (each.queue, each.state) == (name, READY)}
        for id in owed:
            its_group = store.messages[id].group
            is_ordered = group_listing.stats_of(store, name, its_group, 0).settings.concurrency == 1
            assert move.state == "running" and is_ordered and scan(self.real, name, its_group, IN_FLIGHT, DELAYED), id
        self(CancelMove(move.id))

    async def check_queries(self) -> None:
        for replica, name in product((self.real, self.twin), QUEUES):
            store, sizes = replica.machine.store, []
            for group in GROUPS:
                stats = group_listing.stats_of(store, name, group, replica.time_ms)
                for state, state_name in enumerate(queries.STATES[:WAITING]):
                    ids = scan(replica, name, group, state)
                    assert (getattr(stats, state_name), peeked(replica, name, group, state_name)) == (len(ids), ids)
                    self.seen[state_name] += len(ids)
                sizes += [(-stats.ready, group)] * bool(stats.ready)
            listed = await group_listing.largest_of(store, group_listing.GroupsQuery(name, 2), replica.time_ms)
            assert [(-each.ready, each.group) for each in listed.groups] == sorted(sizes)[:2]


@seeds(4, nightly=80)
async def test_results_equal_a_scan_of_all_messages(seed, monkeypatch):
    if seed % 2:
        monkeypatch.setattr(message_groups, "TUPLE_MAX", 1)
        monkeypatch.setattr(group_turns, "RECHECKED_PER_ENTRY_MAX", 2)
        monkeypatch.setattr(group_listing, "SLICE_SIZE", 1)
        monkeypatch.setattr(queries, "SCANNED_MAX", 2)
    monkeypatch.setattr(scanning, "SWEEP_PER_ENTRY_MAX", seed % 4 + 1)
    history = History(seed)
    rng = history.rng
    for number in range(24):
        for _ in range(12):
            history.change()
        await history.check_queries()
        (name, other), group = rng.sample(QUEUES, 2), rng.choice(GROUPS)
        states = tuple(rng.sample((READY, DELAYED, IN_FLIGHT, DEAD), rng.randint(1, 4)))
        if number % 3 == 0:
            history.sweep(Purge(name, states, group=group), states)
        elif number % 3 == 1:
            history.sweep(Redrive(name, group=group), (DEAD,))
        else:
            history.move(name, other, rng.choice(("", group)))
    assert {*+history.seen} >= {"purge", "move", *queries.STATES[:WAITING]}


# Costs


def count_calls(work: Callable[[], object]) -> int:
    counter = count()
    # A collection would run the finalizers of other tests.
    gc.disable()
    sys.setprofile(lambda *_: next(counter))
    try:
        work()
    finally:
        sys.setprofile(None)
        gc.enable()
    return next(counter)


def among_others(others: int) -> Driver:
    """Returns a queue in which the group `a` and many earlier groups have a message in each state."""
    queue = Driver()
    for names in ([str(number) for number in range(others)], ["a"]):
        queue(EnqueueBatch(*rows_of([Enqueue("q", b"1", group=name) for name in names])))
        for each in queue(Dequeue("q", others))["messages"]:
            queue(Reject(int(each["msg_id"])))
    for names in ([str(number) for number in range(others)], ["a"]):
        new = [Enqueue("q", b"1", 0, delay_ms, group=name) for name in names for delay_ms in (0, 0, 9_000)]
        queue(EnqueueBatch(*rows_of(new)))
    return queue


WORK = {
    "stats": lambda queue: group_listing.stats_of(queue.machine.store, "q", "a", 0).ready == 2,
    "peek ready": lambda queue: len(peeked(queue, "q", "a", "ready")) == 2,
    "peek delayed": lambda queue: len(peeked(queue, "q", "a", "delayed")) == 1,
    "peek dead": lambda queue: len(peeked(queue, "q", "a", "dead")) == 1,
    "purge": lambda queue: queue(start(Purge("q", (READY, DELAYED, DEAD), group="a")))["purged"] == 4,
    "redrive": lambda queue: queue(start(Redrive("q", group="a")))["moved"] == 1,
    "move": lambda queue: go_on(queue, int(queue(Move("q", "to", 0, 1, "a"))["move_id"]))[:2] == ("completed", 2),
}


@pytest.mark.parametrize("name", WORK)
def test_cost_does_not_depend_on_the_other_groups(name):
    def calls_among(others: int) -> int:
        queue, results = among_others(others), []
        calls = count_calls(lambda: results.append(WORK[name](queue)))
        assert results == [True]
        return calls

    # The first call fills caches.
    _, few, many = map(calls_among, (30, 30, 300))

    assert many <= 1.2 * few


@pytest.mark.parametrize("size", [30, 300])
async def test_listing_scans_the_groups_in_slices(size, monkeypatch):
    monkeypatch.setattr(group_listing, "SLICE_SIZE", 10)
    queue = among_others(size)
    put(queue, "q", b"1", group="a")

    slices = [*group_listing._sort_keys(queue.machine.store.queues["q"])]
    listed = await group_listing.largest_of(queue.machine.store, group_listing.GroupsQuery("q", 1), 0)

    assert (max(map(len, slices)), sum(map(len, slices))) == (10, size + 1)
    assert [(each.group, each.ready) for each in listed.groups] == [("a", 3)]


# Moves


@pytest.mark.parametrize("closing", [{"paused": True}, {"per_second": 0.001}], ids=str)
@pytest.mark.parametrize(("version", "moved"), [(20, 0), (21, 6)])
def test_move_takes_the_closed_groups_behind_a_blocked_one(queue, closing, version, moved):
    queue.version = version
    put(queue, "dead", b"1", b"2", group="blocked")
    queue(Dequeue("dead"))
    for group in GROUPS:
        put(queue, "dead", b"0", b"1", b"2", group=group)
        queue(ConfigureGroup("dead", group, per_second=0.001))
        queue(commands.Pop("dead"))
        queue(ConfigureGroup("dead", group, **{"per_second": 0, **closing}))
    move_id = begin(queue, to="to")
    queue = queue.restored()

    assert go_on(queue, move_id) == ("running", moved, None)
    assert is_blocked(queue.machine.store, found(queue, move_id))


def test_move_is_not_starved_by_urgent_messages_of_a_group_without_order(queue):
    queue(Configure("dead", group_concurrency=0))
    put(queue, "dead", b"1", b"2", group="a")
    move_id = begin(queue, to="to")
    for _ in range(2):
        queue(Enqueue("dead", b"urgent", 5, group="a"))
        result = go_on(queue, move_id, 1)

    assert (result, ready(queue, "to")) == (("completed", 2, None), [b"1", b"2"])


def test_move_takes_no_newer_message_while_it_searches_the_groups(queue, monkeypatch):
    queue(Configure("dead", group_concurrency=0))
    for group in "abcdefghz":
        put(queue, "dead", b"old", b"old", group=group)
    monkeypatch.setattr(machine, "EXPIRED_PER_ENTRY_MAX", 1)
    move_id = begin(queue, to="to")
    put(queue, "dead", b"new", b"new")
    queue(Enqueue("dead", b"urgent", 5, group="z"))

    for _ in range(30):
        result = go_on(queue, move_id)

    assert (result, ready(queue, "to")) == (("completed", 18, None), [b"old"] * 18)


def test_snapshot_splits_the_waiting_groups_of_a_move(queue, monkeypatch):
    monkeypatch.setattr(snapshots, "IDS_PER_RECORD", 2)
    for group in "abcde":
        queue(ConfigureGroup("dead", group, paused=True))
        put(queue, "dead", b"1", group=group)
    begin(queue, to="to")

    assert [each[6] for each in queue.state() if each[0] == "scope"] == [["a", "b"], ["c", "d"], ["e"]]
    assert queue.restored().state() == queue.state()


def test_move_of_a_group_does_not_get_it_ahead_for_consumers(queue):
    put(queue, "q", b"a1", b"a2", b"a3", group="a")
    put(queue, "q", b"b1", group="b")
    move_id = int(queue(Move("q", "to", 0, 1, "a"))["move_id"])

    go_on(queue, move_id, 1)

    assert ready(queue, "q") == [b"b1", b"a2", b"a3"]


# Requests

REQUESTS = [("purge", {}), ("purge", {"background": True}), ("redrive", {}), ("move", {"to": "other"})]


async def fill(served) -> None:
    """Gives the groups `a` and `b` a dead letter each, and then 1 and 2 ready messages."""
    for group in "ab":
        await served.ok("push", {"queue": "q", "payload": 0, "group": group})
        await served.ok("reject", await served.delivery("q"))
    await served.ok("enq_batch", {"queue": "q", "messages": [{"payload": 1, "group": group} for group in "abb"]})


async def test_requests_show_and_change_only_their_group(served):
    await fill(served)
    await served.ok("config", {"queue": "q", "group": "b", "paused": True})

    (_, stats), (_, listed) = await asyncio.gather(
        served.get("stats", queue="q", group="b"), served.get("groups", queue="q")
    )
    pages = [
        await served.get("peek", queue="q", group="b", **more) for more in ({}, {"msg_id": "2"}, {"msg_id": "1"})
    ]

    assert (stats["ready"], stats["dead"], stats["limited_by"], stats["settings"]["paused"]) == (
        2,
        1,
        "group_paused",
        True,
    )
    assert [(each["group"], each["ready"]) for each in listed["groups"]] == [("b", 2), ("a", 1)]
    assert [[each["msg_id"] for each in page["messages"]] for _, page in pages] == [["4", "5"], ["2"], []]
    assert await served.ok("redrive", {"queue": "q", "group": "b", "msg_ids": ["1"]}) == {
        "ok": True,
        "moved": 0,
        "dead": 1,
    }
    assert await served.ok("redrive", {"queue": "q", "group": "b"}) == {"ok": True, "moved": 1, "dead": 0}
    assert (await served.ok("purge", {"queue": "q", "group": "b"}))["purged"] == 3
    assert (await served.ok("move", {"queue": "q", "to": "r", "group": "a"}))["count"] == 1
    assert (await served.get("moves", queue="q"))[1]["moves"][0]["group"] == "a"


async def test_running_purge_of_a_group_leaves_the_other_groups_alone(served, monkeypatch):
    monkeypatch.setattr(scanning, "SWEEP_PER_ENTRY_MAX", 1)
    await fill(served)
    once = {"queue": "q", "payload": 1, "group": "a", "dedup_id": "d"}
    await served.ok("push", once)

    await served.ok("purge", {"queue": "q", "group": "b", "background": True})

    assert (await served.get("sweeps", queue="q"))[1]["sweeps"][0]["group"] == "b"
    assert (await served.ok("push", once))["duplicate"]
    assert (await served.ok("redrive", {"queue": "q"}))["moved"] == 1


@pytest.mark.parametrize(
    ("redriven", "purged", "waits"),
    [("a", "b", False), ("a", "a", True), ("a", "", True), ("", "b", True)],
)
async def test_purge_waits_only_for_a_redrive_of_its_messages(served, monkeypatch, redriven, purged, waits):
    monkeypatch.setattr(scanning, "SWEEP_PER_ENTRY_MAX", 1)
    for group in "aa":
        await served.ok("push", {"queue": "q", "payload": 0, "group": group})
        await served.ok("reject", await served.delivery("q"))
    served.node.log.apply(start(Redrive("q", group=redriven)))

    await served.ok("purge", {"queue": "q", **({"group": purged} if purged else {})})

    _, listed = await served.get("sweeps", queue="q", sweep_id="1")
    assert listed["sweeps"][0]["state"] == ("completed" if waits else "running")


@pytest.mark.parametrize("group", [None, "", 7], ids=repr)
@pytest.mark.parametrize(("path", "body"), REQUESTS)
async def test_missing_value_does_not_select_the_whole_queue(served, path, body, group):
    status, answer = await served.post(path, {"queue": "q", "group": group, **body})

    assert (status, "`group`" in answer["detail"], served.node.applied) == (400, True, [])


async def test_key_of_one_purge_does_not_answer_the_purge_of_another_group(served):
    key = {"headers": {"Idempotency-Key": "k"}}
    await served.ok("config", {"queue": "q"})
    await served.ok("purge", {"queue": "q", "group": "a"}, **key)

    assert (await served.post("purge", {"queue": "q", "group": "b"}, **key))[0] == 422
