"""Queue workload: a few queues with message groups, `dedup_id`s, delays, dead letters, schedules and moves."""

from collections.abc import Iterator
from hashlib import sha256
from importlib import import_module
from random import Random
from typing import Any, ClassVar

from msgspec import msgpack

from tests.released.data.logs.queue_version_9 import QueueVersion9Script
from tests.released.data.logs.workload import WALL_MS, Answer, Request, Step, Workload, request

MESSAGE_FIELDS = ("queue", "payload", "priority", "delay_ms", "ttl_ms")
MORE_FIELDS = ("group", "dedup_id", "until_done", "headers")
SETTINGS: dict[str, tuple[Any, ...]] = {
    "visibility_ms": (800, 30_000),
    "max_deliveries": (0, 1, 2),
    "max_messages": (8, 40, 10_000),
    "max_bytes": (200, 1 << 30, 1 << 30),
    "message_ttl_ms": (0, 0, 5_000),
    "paused": (False, False, False, True),
    "max_dead": (2, 100),
    "max_dead_bytes": (30, 1 << 20, 1 << 20),
    "dead_ttl_ms": (8_000, 3_600_000),
    "retry_ms": (0, 300),
    "retry_factor": (1.0, 2.5),
    "retry_ms_max": (500, 60_000),
    "dedup_window_ms": (2_000, 300_000),
    "labels": ([("a", "1"), ("b", "2")], [("a", None)]),
    "begins": (True, False),
    "unset": (["retry_ms", "retry_ms_max"], ["max_dead", "dead_ttl_ms"], ["max_bytes", "max_dead_bytes"]),
}
#: The delivery limits of a queue, of all its message groups, or of one group.
DELIVERY_LIMITS: dict[str, tuple[Any, ...]] = {"concurrency": (0, 2, 5), "per_second": (0.0, 2.5), "burst": (0, 3)}


def listed(*names: str, is_strict: bool = False) -> dict[str, Any]:
    """Returns the fields of `deq_set` for a list of queues. Only a strict list may be unsorted."""
    return {"key": sha256(msgpack.encode((names, is_strict))).digest(), "names": names, "is_strict": is_strict}


def mark_of(store: Any) -> tuple[int, int, int]:
    """Returns the field `as_of` for the current state. It needs log version 22."""
    return store.next_id, store.next_receipt, store.last_stamp


def settings_version(store: Any, queue: str, group: str = "") -> str:
    """Returns the field `if_version` for the current state. The import is late, so that it finds the release."""
    package = "replicated.storage" if hasattr(store, "cutoffs") else "inspection"  # It has moved after 0.5.0.
    module = import_module(f"mufakat_server.services.queue.{package}.preconditions")
    return str(module.settings_version(store.queues.get(queue), group))


class QueueWorkload(Workload):
    LIMITS: ClassVar = {
        "queues_max": (2,),
        "bytes_max": (6_000,),
        "dead_bytes_max": (0, 700),
        "in_flight_per_queue_max": (2,),
    }

    def __init__(self, random: Random, machine: Any) -> None:
        super().__init__(random, machine)
        #: `(msg_id, receipt)` of recent deliveries. Some of them have ended.
        self._deliveries = [(1, "1")]
        self._rejected = [1]
        self._last_id = 1
        self._move_id = 1
        self._wall_ms = WALL_MS
        #: A recent mark. The first one is invalid.
        self._mark = (0, 0, 0)
        self._version_9 = QueueVersion9Script(machine)

    def next(self) -> Request:
        self._wall_ms += 100
        if self.machine.version >= 22 and self.chance(15):
            self._mark = mark_of(self.machine.inner.store)
        if self.machine.version >= 18 and self.chance(7):
            return self.one_of(self._receive_from_set, self._receive_from_set, self._limit, self._hold)()
        makers = (self._send, self._receive, self._settle, self._administer, self._schedule, self._move, self._delay)
        return self.random.choices(makers, (11, 10, 12, 5, 2, 2, 2))[0]()

    def on_answer(self, asked: Request, answer: Answer) -> None:
        self._version_9.on_answer(answer)
        new = [(int(each["msg_id"]), each["receipt"]) for each in answer.get("messages", ())]
        self._deliveries = [*self._deliveries, *new][-5:]
        self._last_id = max(self._last_id, int(answer.get("msg_id", 0)))
        self._move_id = int(answer.get("move_id", self._move_id))
        if asked.op == "reject" and answer.get("ok"):
            self._rejected = [*self._rejected[-4:], asked.fields["msg_id"]]

    def _queue(self) -> str:
        return self.one_of("q0", "q0", "q0", "q1", "q1", "q2", "q.fifo")

    def _message(self) -> tuple[str, bytes, int, int, int]:
        payload = b"%d" % 10 ** self.random.randrange(12)
        delay_ms, ttl_ms = self.one_of(0, 0, 0, 0, 700, 5_000), self.one_of(0, 0, 0, 900, 15_000)
        return self._queue(), payload, self.one_of(0, 0, 0, 9), delay_ms, ttl_ms

    def _more(self) -> tuple[str, str, bool, bytes]:
        dedup_id = self.one_of("", f"d{self.random.randrange(8)}")
        until_done = bool(dedup_id) and self.chance(2)
        return self.one_of("", "g0", "g0", "g1"), dedup_id, until_done, self.one_of(b"", b"", b'{"h":"1"}')

    def _batch(self) -> dict[str, Any]:
        messages = [self._message() for _ in range(self.one_of(1, 2, 4))]
        more = [self._more() for _ in messages] if self.chance(2) else ()
        dates_ms = [self._date_ms() for _ in messages]
        started = [until_done and self.chance(2) for _, _, until_done, _ in more]
        return {
            "messages": messages,
            "more": more,
            "dates_ms": dates_ms if any(dates_ms) else (),
            "until_started": started if any(started) else (),
        }

    def _as_of(self) -> tuple[int, ...]:
        return self._mark if self.chance(2) else ()

    def _one_group(self) -> dict[str, str]:
        """`start_sweep` has the fields of its step in a list, from which `record` drops none."""
        return {"group": self.one_of("g0", "g1")} if self.machine.version >= 21 and self.chance(3) else {}

    def _if_version(self, queue: str, group: str = "") -> str:
        if self.machine.version < 22 or not self.chance(3):
            return ""
        return "other" if self.chance(4) else settings_version(self.machine.inner.store, queue, group)

    def _date_ms(self) -> int:
        return self._wall_ms + self.one_of(-500, 3_000) if self.chance(8) else 0

    def _delay(self) -> Request:
        if self.machine.version >= 14 and self.chance(8):
            return request("report_disk", node=self.one_of("", "n1"), is_short=self.chance(2))
        if self.chance(2):
            return request("reach_date", wall_ms=self._wall_ms)
        return request(
            "change_delay",
            queue=self._queue(),
            old_ms=self.one_of(700, 5_000),
            new_ms=self.one_of(0, 9_000),
            before_id=self.one_of(0, self._last_id),
            after_id=self.one_of(0, self._last_id // 2),
        )

    def _delivery(self) -> dict[str, Any]:
        message_id, receipt = self.random.choice(self._deliveries)
        return {"msg_id": message_id, "receipt": None if self.chance(5) else receipt}

    def _send(self) -> Request:
        if self.chance(5):
            return request("enq_batch", **self._batch(), begins=not self.chance(3))
        more = {} if self.chance(3) else dict(zip(MORE_FIELDS, self._more(), strict=True))
        message = dict(zip(MESSAGE_FIELDS, self._message(), strict=True))
        until_started = bool(more.get("until_done")) and self.chance(2)
        return request("enq", **message, **more, date_ms=self._date_ms(), until_started=until_started)

    def _receive(self) -> Request:
        if self.chance(8):
            return request("pop", queue=self._queue(), waits=self.chance(3))
        return request(
            self.one_of("deq", "receive"),
            queue=self._queue(),
            max=self.one_of(1, 2, 4),
            visibility_ms=self.one_of(0, 900, 4_000),
            waits=self.chance(3),
            several=self.chance(3),
            wall_ms=self.one_of(0, 0, self._wall_ms),
            **self.one_of({}, {"consumer": "c1", "node": "n1"}, {"consumer": "c2", "node": "n2"}),
        )

    def _receive_from_set(self) -> Request:
        members = self.one_of({"key": "q"}, {"key": "q1"}, listed("q0", "q2"), listed("q1", "q0", is_strict=True))
        return request(
            "deq_set",
            **members | self.one_of({}, {"names": ()}),
            max=self.one_of(1, 2, 4),
            visibility_ms=self.one_of(0, 900, 4_000),
            waits=self.chance(3),
            several=self.chance(3),
            **self.one_of({}, {"consumer": "c1", "node": "n1"}),
        )

    def _limit(self) -> Request:
        queue, group = self.one_of("q0", "q1"), self.one_of("g0", "g1")
        limits = {name: self.one_of(*values) for name, values in DELIVERY_LIMITS.items() if self.chance(2)}
        return self.one_of(
            request("config", queue=queue, **limits),
            request("config", queue=queue, **{f"group_{name}": value for name, value in limits.items()}),
            request("config_group", queue=queue, group=group, paused=self.one_of(None, False, True), **limits),
            request("config_group", queue=queue, group=group, reset=True, if_version=self._if_version(queue, group)),
        )

    def _hold(self) -> Request:
        hold = {"hold": self.one_of("group", "group", "queue"), "delay_ms": self.one_of(300, 2_000)}
        return request(self.one_of("nack", "reject"), **self._delivery(), **hold, snooze=self.chance(2))

    def _settle(self) -> Request:
        delivery, reason = self._delivery(), self.one_of("", "failed")
        last_attempt = self.one_of(None, True, False)
        return self.one_of(
            request("ack", **delivery),
            request("ack_batch", messages=self._deliveries[-2:]),
            request("ack_then", **delivery, **self._batch()),
            request("nack", **delivery, delay_ms=self.one_of(0, 0, 600), unseen=self.chance(3), reason=reason),
            request("nack", **delivery, backs_off=not self.chance(3)),
            request("nack", **delivery, delay_ms=self.one_of(0, 600), reason=reason, snooze=True),
            request("extend", **delivery, visibility_ms=self.one_of(0, 4_000), last_attempt=last_attempt),
            request("reject", **delivery, reason=reason),
            request("reject", **delivery),
            request("cancel", msg_ids=[delivery["msg_id"], self._last_id], queue=self.one_of("", self._queue())),
            self._give_back(),
        )

    def _give_back(self) -> Request:
        deliveries = self._deliveries[-2:]
        messages = [self.machine.inner.store.messages.get(message_id) for message_id, _ in deliveries]
        due_ms = [0 if each is None else each.due_ms - self.chance(4) for each in messages]
        return request("give_back", deliveries=deliveries, seen=self.chance(2), due_ms=self.one_of((), due_ms))

    def _administer(self) -> Request:
        queue, kind = self._queue(), self.random.randrange(12)
        before_id, after_id = self.one_of(0, 0, self._last_id), self.one_of(0, 0, self._last_id // 2)
        if kind < 5:
            settings = {name: self.one_of(*values) for name, values in SETTINGS.items() if self.chance(4)}
            dead_letter_queue = self.one_of(None, "", "q2") if queue != "q2" else None
            settings["if_version"] = self._if_version(queue)
            return request("config", queue=queue, dead_letter_queue=dead_letter_queue, **settings)
        group = self._one_group()
        if kind < 10:
            ids = self.one_of((), (), self._rejected)
            return self._step("redrive", queue=queue, before_id=before_id, ids=ids, after_id=after_id, **group)
        if kind < 11:
            states = sorted(self.random.sample(range(4), self.one_of(1, 2, 4)))
            return self._step("purge", queue=queue, states=states, before_id=before_id, after_id=after_id, **group)
        return self._step("delete", queue=queue, force=self.chance(2), before_id=before_id, after_id=after_id)

    def _step(self, op: str, **fields: Any) -> Request:
        """Returns a step of a sweep, alone or as the start of a replicated sweep. `fields` are in their log order."""
        if self.machine.version >= 9 and self.chance(2):
            return request("start_sweep", op=op, fields=[*fields.values()], as_of=self._as_of())
        return Request(op, fields)

    def _schedule(self) -> Request:
        name, now_ms = self.one_of("s0", "s1"), self._wall_ms
        schedules = getattr(self.machine.inner.store, "schedules", None)
        current = None if schedules is None else schedules.get(name)
        if self.chance(8):
            return request(
                "unschedule", name=name, if_version=self.one_of("", "other", getattr(current, "version", ""))
            )
        if current is not None and not self.chance(3):
            due = self.one_of((), (now_ms,), (now_ms - 50, now_ms))
            firing = (name, current.revision - self.chance(6), due, self.one_of(0, now_ms - 70), now_ms, now_ms + 500)
            headers = self.one_of((), [b'{"h":"1"}'] * len(due))
            return request("fire", firings=[firing], again_ms=now_ms + 1_000, headers=headers)
        cron, zone, every_ms = self.one_of(("* * * * *", "Europe/Berlin", 0), ("", "", 500))
        dedup_id = self.one_of("", "d0")
        return request(
            "schedule",
            name=name,
            **dict(zip(MESSAGE_FIELDS, self._message(), strict=True)),
            cron=cron,
            zone=zone,
            every_ms=every_ms,
            missed=self.one_of("none", "last", "all"),
            since_ms=now_ms,
            next_ms=now_ms + 500,
            group=self.one_of("", "g0"),
            dedup_id=dedup_id,
            until_started=bool(dedup_id) and self.chance(2),
        )

    def _move(self) -> Request:
        moves = getattr(self.machine.inner.store, "moves", None)
        running = [] if moves is None else list(moves.running())
        if self.chance(6):
            return request("cancel_move", move_id=self._move_id)
        if running and not self.chance(4):
            steps = [(each.id, each.moved + self.chance(8), self.one_of(1, 3, 100)) for each in running]
            return request("move_on", steps=steps)
        queue, to = self.one_of(("q2", ""), ("q2", "q0"), ("q0", "q1"), ("q1", "q3"))
        scope = {
            **self._one_group(),
            "source": self.one_of("", "q0") if queue == "q2" else "",
            "as_of": self._as_of(),
        }
        return request("move", queue=queue, to=to, per_second=self.one_of(0, 5), began_ms=self._wall_ms, **scope)

    def script(self) -> Iterator[Step]:
        yield from self._redriven()
        yield from self._delays_in_a_group("delays")
        yield from self._delays_in_a_group("delays.fifo")
        yield from self._batches_of_groups()
        yield from self._retention_of_dead_letters()
        yield from self._many_delays()
        yield from self._crashing_consumer()
        yield from self._large()

    def script_of_version_9(self) -> Iterator[Step]:
        return self._version_9.steps()

    def _redriven(self) -> Iterator[Step]:
        """A dead letter with a `dedup_id` is redriven into a message group that has later messages."""
        for until_done in (False, True):
            more = {"group": "g", "dedup_id": f"{until_done}", "until_done": until_done}
            first = request("enq", queue="back", payload=b"1", **more)
            yield from (first, request("deq", queue="back"))
            message_id = self._last_id
            yield request("reject", msg_id=message_id)
            yield from [request("enq", queue="back", payload=b"2", group="g")] * 2
            yield from (request("redrive", queue="back", ids=[message_id]), first)
            yield from [request("pop", queue="back")] * 4

    def _delays_in_a_group(self, queue: str) -> Iterator[Step]:
        """A later message in a message group has a shorter delay than an earlier message."""
        for delay_ms in (900, 0, 300):
            yield request("enq", queue=queue, payload=b"1", group="g", delay_ms=delay_ms)
        for _ in range(3):
            yield from (request("pop", queue=queue), 450)

    def _batches_of_groups(self) -> Iterator[Step]:
        """`deq` alternates between message groups, and `receive` empties one group first."""
        for op in ("deq", "receive"):
            yield from (request("enq", queue=op, payload=b"1", group=group) for group in "abab")
            yield request(op, queue=op, max=2, several=True)

    def _retention_of_dead_letters(self) -> Iterator[Step]:
        """A dead-letter queue gets a shorter TTL after a message has arrived in it."""
        yield request("config", queue="failing", dead_letter_queue="failed")
        yield request("config", queue="failed", message_ttl_ms=60_000)
        yield from (request("enq", queue="failing", payload=b"1"), request("deq", queue="failing"), 400)
        yield request("reject", msg_id=self._last_id)
        yield from (request("config", queue="failed", message_ttl_ms=600), 400, 400, request("pop", queue="failed"))

    def _many_delays(self) -> Iterator[Step]:
        """Each phase ends the delays of 450 messages, while one entry handles at most 400."""
        messages = [("dated", b"1", 0, 900, 0)] * 450
        yield request("enq_batch", messages=messages, dates_ms=[WALL_MS] * 450)
        yield from (request("reach_date", wall_ms=WALL_MS + each) for each in (-1, 0, 0))
        yield request("enq_batch", messages=messages)
        yield from [request("change_delay", queue="dated", old_ms=900, new_ms=0)] * 2
        yield request("delete", queue="dated")

    def _crashing_consumer(self) -> Iterator[Step]:
        """A consumer that holds three messages disconnects repeatedly, until the messages become dead letters."""
        yield request("config", queue="crash", max_deliveries=3)
        yield request("enq_batch", messages=[("crash", b"1", 0, 0, 0)] * 3)
        for _ in range(4):
            yield request("deq", queue="crash", max=3, consumer="c1", node="n1")
            yield request("give_back", deliveries=self._deliveries[-3:], seen=True)

    def _large(self) -> Iterator[Step]:
        """Each phase handles 2,100 messages, while one entry handles at most 2,000."""
        yield request("config", queue="big", begins=False)
        yield request("config", queue="big", max_deliveries=1, dedup_window_ms=500)
        yield from _fill("big", delay_ms=1_000)
        yield from (1_000, 0, 0, 0)
        for _ in range(2):
            yield from [request("deq", queue="big", max=1_000, visibility_ms=1_000, several=True)] * 2
            yield from (1_000, 0, 0)
        yield from [request("redrive", queue="big")] * 2
        yield request("move", queue="big", to="moved", per_second=0, began_ms=WALL_MS)
        yield request("move_on", steps=[(self._move_id, 0, 1_000)])
        yield from [request("purge", queue="big", states=[0, 1, 2, 3])] * 2
        yield from _fill("old", ttl_ms=1_000)
        yield 1_000
        yield request("deq", queue="old")
        yield from _fill("old")
        yield from [request("delete", queue="old")] * 2
        yield from (request("enq", queue=f"idle{each}", payload=b"1", ttl_ms=1) for each in range(300))
        yield from (1_000, 90_000_000, 90_000_000)


def _fill(queue: str, delay_ms: int = 0, ttl_ms: int = 0) -> Iterator[Request]:
    """Enqueues 700 plain messages, 700 in three message groups, and 700 with a unique group and `dedup_id`."""
    messages = [(queue, b"1", 0, delay_ms, ttl_ms)] * 700
    yield request("enq_batch", messages=messages)
    yield request("enq_batch", messages=messages, more=[(f"g{each % 3}", "", False, b"") for each in range(700)])
    more = [(f"{each}", f"{each}", each < 350, b"") for each in range(700)]
    yield request("enq_batch", messages=messages, more=more)
