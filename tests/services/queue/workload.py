"""Generates random queue commands that use only selected features. The wall clock equals the cluster time."""

import random
from collections.abc import Collection
from unittest.mock import patch

from msgspec.structs import astuple, replace

from mufakat_server.services.base.replicated.versions import BACKOFF_SINCE, DEAD_KEPT_SINCE, KNOWN, STARTED_KEPT_SINCE
from mufakat_server.services.queue.replicated.batches.commands import CancelBatch, CloseBatch, Final, OpenBatch
from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.model.jobs import Returned, Tracking
from mufakat_server.services.queue.replicated.model.limits import TRACKED_COST
from mufakat_server.services.queue.replicated.model.messages import IN_FLIGHT, State
from mufakat_server.services.queue.replicated.model.queue_sets import QueueSet
from mufakat_server.services.queue.replicated.model.settings import SQS_LABEL
from mufakat_server.services.queue.replicated.moves.commands import CancelMove, Move, MoveOn, Step
from mufakat_server.services.queue.replicated.schedules.commands import Fire, Firing, Schedule
from mufakat_server.services.queue.replicated.sweeps import scanning
from mufakat_server.services.queue.replicated.sweeps.commands import ContinueSweep, StartSweep, SweepStep, fields_of
from tests.services.queue.driver import Driver
from tests.services.queue.ledger import Ledger

FEATURES = (
    "groups", "delays", "deduplication", "dead_letters", "moves", "full_queues", "then", "schedules", "sweeps",
    "sets", "limits", "snoozes", "jobs",
)  # fmt: skip
SQS = "sqs.fifo"
QUEUES = ("jobs", SQS)
STEPS = 400
#: The longest delay exceeds `message_ttl` and `dead_ttl`.
TTL_MS, DELAYS_MS = 6_000, (300, 1_000, 7_000)
KEEP_MS = 3_000
YEAR_MS = 365 * 86_400_000


class Workload:
    def __init__(self, features: Collection[str], seed: int, version: int = KNOWN) -> None:
        self._features = features
        self._rng = random.Random(f"{sorted(features)} {seed}")
        #: Chooses the fields of log version 21, so that the other choices are the same in each version.
        self._newer_rng = random.Random(seed)
        self._ledger = Ledger(Driver())
        self._ledger.driver.version = version
        self._apply = self._ledger.apply
        #: The name of the open batch, or "".
        self._batch = ""

    def run(self) -> Ledger:
        """Applies random commands, and then consumes all remaining messages."""
        weights = {self._send: 24, self._receive: 16, self._settle: 22, self._wait: 10, self._remove: 2}
        weights[self._ledger.restore] = 3
        extra = {
            "dead_letters": {self._redrive: 2, self._route_dead_letters: 1},
            "moves": {self._move: 10},
            "full_queues": {self._limit: 3},
            "schedules": {self._fire: 14},
            "sweeps": {self._start_sweep: 3, self._continue_sweep: 6},
            "sets": {self._receive_from_set: 10},
            "limits": {self._limit_deliveries: 5},
            "snoozes": {self._snooze: 10},
            "jobs": {self._open_or_end_batch: 8, self._report_progress: 2},
        }
        for feature in self._features:
            weights |= extra.get(feature, {})
        for queue in QUEUES:
            self._configure(queue)
        cost = TRACKED_COST if "jobs" in self._features else 1
        with patch.object(scanning, "SWEEP_PER_ENTRY_MAX", cost * (1 if "sweeps" in self._features else STEPS)):
            for action in self._rng.choices([*weights], [*weights.values()], k=STEPS):
                action()
        self._drain()
        return self._ledger

    def _uses(self, feature: str, chance: float) -> bool:
        return feature in self._features and self._rng.random() < chance

    def _uses_newer(self, feature: str) -> bool:
        return feature in self._features and self._ledger.driver.version >= 21 and self._newer_rng.random() < 0.3

    def _only_group(self) -> str:
        return self._newer_rng.choice("abc") if self._uses_newer("groups") else ""

    def _configure(self, queue: str) -> None:
        keeps_dead = self._ledger.driver.version >= DEAD_KEPT_SINCE and self._rng.random() < 0.5
        self._apply(
            commands.Configure(
                queue,
                visibility_ms=2_000,
                max_deliveries=2 if "dead_letters" in self._features else 0,
                message_ttl_ms=self._rng.choice((0, TTL_MS)),
                dead_ttl_ms=None if keeps_dead else TTL_MS,
                max_dead=None if keeps_dead else self._rng.choice((2, 50)),
                retry_ms_max=2_000,
                dedup_window_ms=2_000,
                labels=((SQS_LABEL, "1"),) if queue == SQS else (),
                group_concurrency=self._rng.choice((1, 2)) if "limits" in self._features and queue != SQS else None,
                keep_ms=KEEP_MS if self._uses("jobs", 0.6) else None,
            )
        )

    def _message(self) -> commands.Enqueue:
        choice, driver = self._rng.choice, self._ledger.driver
        new = commands.Enqueue(choice(QUEUES), b"%d" % driver.index, choice((0, 0, 0, 5)))
        if self._uses("groups", 0.7):
            new = replace(new, group=choice("abc"))
        if self._uses("deduplication", 0.6):
            new = replace(new, dedup_id=choice("xyz"), until_done=choice((True, True, False)))
            new = replace(new, until_started=new.until_done and self._uses_newer("deduplication"))
        delay_ms = choice(DELAYS_MS) if self._uses("delays", 0.5) else 0
        new = replace(new, delay_ms=delay_ms, ttl_ms=choice((0, 0, 0, 0, delay_ms + 2_500)))
        return replace(new, date_ms=driver.time_ms + delay_ms) if delay_ms and choice((True, False)) else new

    def _job(self) -> commands.Enqueue:
        """Like `_message`, but the message may have a `keep`, a kept id or a batch."""
        new = self._message()
        if not self._uses("jobs", 0.6):
            return new
        if new.dedup_id:
            return replace(new, until_done=False, until_started=False, tracking=Tracking(KEEP_MS, is_kept_id=True))
        member = (self._batch, new.payload.decode()) if self._batch else ()
        return replace(new, tracking=Tracking(self._rng.choice((0, KEEP_MS)), False, *member))

    def _send(self) -> None:
        self._apply(self._job())

    def _open_or_end_batch(self) -> None:
        if self._batch:
            self._apply(CancelBatch(self._batch) if self._rng.random() < 0.2 else CloseBatch(self._batch))
            self._batch = ""
            return
        new = self._message()
        name = new.payload.decode()
        self._apply(OpenBatch(name, (Final(new.queue, new.payload, "ended", 0, new.ttl_ms, new.group),)))
        self._batch = name if self._ledger.store.batches.named(name) else ""

    def _report_progress(self) -> None:
        self._apply(commands.Extend(self._rng.choice(self._in_flight() or [0]), progress=b"50"))

    def _receive(self) -> None:
        queue = self._rng.choice(QUEUES)
        kind = commands.Receive if queue == SQS else commands.Dequeue
        self._apply(kind(queue, self._rng.randint(1, 3), several=self._rng.random() < 0.3))

    def _receive_from_set(self) -> None:
        members = self._rng.choice((QueueSet.of_prefix("j"), QueueSet.of_list(QUEUES)))
        self._apply(commands.DequeueFromSet(*members, self._rng.randint(1, 3), several=self._rng.random() < 0.3))

    def _limit_deliveries(self) -> None:
        choice, queue = self._rng.choice, self._rng.choice(QUEUES)
        rates = {name: choice((0, 0.5, 4)) for name in ("per_second", "group_per_second")}
        changes = [
            commands.Configure(queue, concurrency=choice((0, 1, 3)), **rates),
            commands.ConfigureGroup(queue, choice("abc"), paused=choice((True, False, False))),
            commands.Nack(choice(self._in_flight() or [0]), delay_ms=700, hold=choice(("group", "queue"))),
        ]
        self._apply(choice(changes))

    def _snooze(self) -> None:
        choice = self._rng.choice
        id, delay_ms, hold = (
            choice(self._in_flight() or [0]),
            choice((0, 300, 700)),
            choice(("", "", "group", "queue")),
        )
        self._apply(commands.Nack(id, None, delay_ms, unseen=True, hold=hold if delay_ms else "", snooze=True))

    def _remove_limits(self) -> None:
        for queue in QUEUES:
            self._apply(commands.Configure(queue, concurrency=0, per_second=0, group_per_second=0))
            for group in "abc":
                self._apply(commands.ConfigureGroup(queue, group, reset=True))

    def _in_flight(self) -> list[int]:
        return [id for id, each in self._ledger.present.items() if each.record.state == IN_FLIGHT]

    def _settle(self) -> None:
        if not (ids := self._in_flight()):
            return
        id = self._rng.choice(ids)
        if self._uses("dead_letters", 0.4):
            self._apply(commands.Reject(id))
        elif self._uses("then", 0.5):
            fields = astuple(self._job())
            self._apply(commands.AckThen(id, None, (fields[:5],), (fields[5:9],), *zip(fields[9:], strict=True)))
        elif self._ledger.driver.version >= STARTED_KEPT_SINCE and self._newer_rng.random() < 0.15:
            self._apply(commands.Nack(id, unseen=True, interrupted=self._newer_rng.random() < 0.5))
        elif self._rng.random() < 0.25:
            delay_ms = 700 if self._uses("delays", 0.5) else 0
            self._apply(commands.Nack(id, delay_ms=delay_ms, backs_off=self._ledger.driver.version >= BACKOFF_SINCE))
        else:
            self._apply(commands.Ack(id, returned=Returned(b"1") if self._uses("jobs", 0.5) else None))

    def _wait(self, after_ms: int = 0) -> None:
        self._ledger.advance(after_ms or self._rng.choice((1, 300, 700, 2_000)))
        if "delays" in self._features:
            self._apply(commands.ReachDate(self._ledger.driver.time_ms))

    def _remove(self) -> None:
        if self._ledger.present and self._rng.random() < 0.7:
            self._apply(commands.Cancel((self._rng.choice([*self._ledger.present]),)))
        else:
            self._sweep(commands.Purge(self._rng.choice(QUEUES), (self._rng.choice([*State]),)))

    def _redrive(self) -> None:
        self._sweep(commands.Redrive(self._rng.choice(QUEUES)))

    def _sweep(self, step: SweepStep) -> None:
        if isinstance(step, commands.Purge | commands.Redrive):
            step = replace(step, group=self._only_group())
        self._apply(StartSweep(step.OP, fields_of(step)) if "sweeps" in self._features else step)

    def _start_sweep(self) -> None:
        queue = self._rng.choice(QUEUES)
        if self._rng.random() < 0.3:
            self._sweep(commands.Delete(queue, force=True))
            self._configure(queue)
        else:
            self._sweep(commands.Purge(queue, tuple(self._rng.sample([*State], self._rng.randint(1, 3)))))

    def _continue_sweep(self) -> None:
        if running := [*self._ledger.driver.features.sweeps.running]:
            self._apply(ContinueSweep(self._rng.choice(running)))

    def _route_dead_letters(self) -> None:
        queue, other = self._rng.sample(QUEUES, 2)
        self._apply(commands.Configure(queue, dead_letter_queue=self._rng.choice(("", other))))

    def _limit(self) -> None:
        count, size = self._rng.choice(((3, 1 << 20), (6, 1 << 20), (100, 2_000)))
        self._apply(commands.Configure(self._rng.choice(QUEUES), max_messages=count, max_bytes=size))

    def _move(self) -> None:
        running = [*self._ledger.driver.features.moves.running()]
        if not running or self._rng.random() < 0.1:
            queue, to = self._rng.sample(QUEUES, 2)
            to = "" if self._uses("dead_letters", 0.2) else to
            self._apply(Move(queue, to, 0, self._ledger.driver.time_ms, self._only_group()))
        elif self._rng.random() < 0.05:
            self._apply(CancelMove(running[0].id))
        else:
            move = self._rng.choice(running)
            self._apply(MoveOn((Step(move.id, move.moved, self._rng.choice((1, 3, 250))),)))

    def _fire(self) -> None:
        name, now_ms, schedules = (
            self._rng.choice("st"),
            self._ledger.driver.time_ms,
            self._ledger.driver.features.schedules,
        )
        if schedules.get(name) is None or self._rng.random() < 0.3:
            new, timing = self._message(), ("", "UTC", 1_000, "last", now_ms, now_ms)
            self._apply(Schedule(name, *astuple(new)[:5], *timing, new.group, new.dedup_id, new.until_started))
        firing = Firing(name, schedules.get(name).revision, (now_ms,), 0, now_ms, now_ms + 1_000)
        self._apply(Fire((firing,), now_ms + 1_000))

    def _drain(self) -> None:
        """Checks that every move ends without help from consumers, and that no message is stuck."""
        ledger = self._ledger
        for sweep_id in [*ledger.driver.features.sweeps.running]:
            self._apply(ContinueSweep(sweep_id))
        ledger.expect(not ledger.driver.features.sweeps.running, "sweeps end", ledger.driver.features.sweeps.running)
        self._wait(max(DELAYS_MS))
        for _ in range(len(ledger.present) + 1):
            for move in [*ledger.driver.features.moves.running()]:
                self._apply(MoveOn((Step(move.id, move.moved, 250),)))
        running = [*ledger.driver.features.moves.running()]
        ledger.expect(not running, "moves end", running)
        if "limits" in self._features:
            self._remove_limits()
        if self._batch:
            self._open_or_end_batch()
        # The last member of a batch can release a final message into a queue that was empty.
        for queue in QUEUES * (2 if "jobs" in self._features else 1):
            self._apply(commands.Dequeue(queue, 1_000, several=True))
            while ids := self._in_flight():
                self._apply(commands.Ack(ids[0]))
                self._apply(commands.Dequeue(queue, 1_000, several=True))
        self._wait(YEAR_MS)
        for queue in QUEUES:
            if "dead_ttl_ms" not in ledger.given[queue]:
                self._apply(commands.Purge(queue, (State.DEAD,)))
        self._wait(KEEP_MS)
        ledger.expect(not ledger.present, "queues drain", ledger.present)
        left = ledger.store.bytes, ledger.store.reserved_bytes, len(ledger.store.consumers)
        ledger.expect(not any(left), "memory is freed", left)
