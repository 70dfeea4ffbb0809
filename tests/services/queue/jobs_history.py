"""Generates random histories of jobs and batches. `jobs_replicas` applies and checks them."""

import random
from typing import Any

from msgspec.structs import replace

from mufakat_server.services.queue.replicated.batches.commands import CancelBatch, CloseBatch, Final, OpenBatch
from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.model.jobs import Returned, Tracking
from mufakat_server.services.queue.replicated.model.messages import DEAD, DELAYED, READY, RECORD_STATES, State
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn, Step
from mufakat_server.services.queue.replicated.sweeps.commands import ContinueSweep, StartSweep, fields_of
from tests.services.queue.jobs_model import DAY_MS, SMALL_BYTES, Job
from tests.services.queue.jobs_replicas import Replicas

QUEUES = ("a", "b", "failed")
NAMES = tuple(f"batch{number}" for number in range(9))
KEEPS_MS = (0, 0, 1_500, 20_000, 2 * DAY_MS)
PURGED_STATES = ((READY, DELAYED, DEAD),) * 4 + (RECORD_STATES,) * 2 + tuple((int(each),) for each in State)


class History:
    def __init__(self, seed: int) -> None:
        self._rng = random.Random(seed)
        self._choice = self._rng.choice
        self.replicas = Replicas()
        self._model = self.replicas.model

    def run(self, steps: int) -> None:
        makers = {
            self._send: 20, self._open: 7, self._close: 7, self._take: 22, self._settle: 32, self._cancel: 2,
            self._cancel_batch: 1.5, self._redrive: 7, self._purge: 1.5, self._delete: 0.5, self._continue: 5,
            self._move: 7, self._configure: 3,
        }  # fmt: skip
        # Each history favours other commands, so that some have long sweeps, and others many dead letters.
        weights = [each * self._choice((0.4, 1, 1, 2)) for each in makers.values()]
        for queue in QUEUES:
            self.replicas.apply([self._configure(queue)])
        for step in range(steps):
            if step == steps // 2:
                self._nest()
            self._disturb()
            made = [make() for make in self._rng.choices([*makers], weights, k=self._choice((1, 1, 1, 4)))]
            shared = [each for each in made if self.replicas.machine.can_batch(each)]
            self.replicas.apply(shared if len(shared) > 1 else made[:1], self._choice((0, 0, 0, 0, 1, 40, 400)))
            if isinstance(made[0], Move) and self._happens(0.7):
                self.replicas.apply([self._move()])
        self._drain()

    def _disturb(self) -> None:
        chance = self._rng.random()
        if chance < 0.012:
            self.replicas.advance(self._choice((DAY_MS // 2, DAY_MS, DAY_MS)))
        elif chance < 0.06:
            self.replicas.advance(self._choice((0, 0, 1_000, 3_000)))
        elif chance < 0.09:
            self.replicas.snapshot()
        elif chance < 0.12:
            self.replicas.replace_leader()
        elif chance < 0.14:
            self.replicas.retry(self._rng)

    def _nest(self) -> None:
        """Tries to nest one batch more than is allowed."""
        names = [f"deep{depth}" for depth in range(17)]
        for parent, name in zip(["", *names], names, strict=False):
            self.replicas.apply([OpenBatch(name, self._finals() if self._happens(0.15) else (), parent)])
        self.replicas.apply([commands.Enqueue("a", b"1", tracking=Tracking(0, False, names[15], "deepest"))])
        self.replicas.apply([CloseBatch(name) for name in names])

    def _happens(self, chance: float) -> bool:
        return self._rng.random() < chance

    def _payload(self) -> bytes:
        return (b"%600d" if self._happens(0.3) else b"%d") % self._rng.randrange(1_000)

    def _queue(self) -> str:
        return self._choice((*QUEUES, *QUEUES[:2]))

    def _job(self, *states: str) -> Job | None:
        return self._choice([each for each in self._model.jobs.values() if each.state in states] or [None])

    def _delivery(self) -> tuple[int, str]:
        job = self._job("in_flight")
        return (job.id, job.receipt if self._happens(0.95) else "0") if job else (0, "0")

    def _batch(self, job_id: int = 0) -> str:
        """Prefers a batch to which the job may add members, and else one that is open."""
        job, batches = self._model.jobs.get(job_id), self._model.batches.values()
        if job and job.batch and self._happens(0.8):
            return self._choice(job.batch.lineage()[:3]).name
        names = [each.name for each in batches if not each.is_closed and not each.is_cancelled]
        return self._choice(names if names and self._happens(0.8) else [*NAMES, *self._model.batches])

    def _message(self, done_id: int = 0) -> commands.Enqueue:
        choice, keep_ms = self._choice, self._choice(KEEPS_MS)
        times = choice((0, 0, 0, 0, 700)), choice((0, 0, 0, 0, 2_500))
        new = commands.Enqueue(self._queue(), self._payload(), choice((0, 0, 5)), *times, choice(("", "", "g", "h")))
        if self._happens(0.55):
            by = self._delivery() if self._happens(0.1 if done_id else 0.3) else (0, "")
            key = choice("klmnop")
            return replace(new, tracking=Tracking(keep_ms, False, self._batch(by[0] or done_id), key, *by))
        kind = choice(("", "kept", "kept", "until_done", "window"))
        tracking = Tracking(keep_ms, kind == "kept") if keep_ms or kind == "kept" else None
        return replace(new, dedup_id=kind and choice("xyz"), until_done=kind == "until_done", tracking=tracking)

    def _several(self, done_id: int = 0) -> dict[str, Any]:
        messages = [self._message(done_id) for _ in range(self._choice((1, 1, 2, 3)))]
        rows, more = commands.rows_of(messages)
        return {"messages": rows, "more": more, "tracking": commands.tracking_of(messages)}

    def _send(self) -> Any:
        return commands.EnqueueBatch(**self._several()) if self._happens(0.3) else self._message()

    def _finals(self) -> tuple[Final, ...]:
        choice = self._choice
        return tuple(
            Final(
                self._queue(), self._payload(), choice(("succeeded", "succeeded", "failed", "ended")), 0,
                choice((0, 0, 2_500)), choice(("", "g")), b"", choice(KEEPS_MS),
            )
            for _ in range(choice((0, 1, 2, 3)))
        )  # fmt: skip

    def _open(self) -> OpenBatch:
        by = self._delivery() if self._happens(0.3) else (0, "")
        name = self._choice(NAMES) if self._happens(0.6) else f"other{self._rng.randrange(20)}"
        return OpenBatch(name, self._finals(), self._batch(by[0]) if self._happens(0.5) else "", *by)

    def _close(self) -> CloseBatch:
        name = self._batch()
        is_empty = name in self._model.batches and not self._model.batches[name].members
        return CloseBatch("none" if is_empty and self._happens(0.7) else name)

    def _cancel_batch(self) -> CancelBatch:
        names = [name for name, each in self._model.batches.items() if each.is_busy or self._happens(0.2)]
        return CancelBatch(self._choice(names or ["none"]), self._choice((("",), ("",), ("a", "b"))))

    def _take(self) -> Any:
        queue = job.queue if (job := self._job("ready")) else "a"
        return commands.Pop(queue) if self._happens(0.15) else commands.Dequeue(queue, self._choice((1, 2, 3)))

    def _returned(self) -> Returned | None:
        return self._choice((None, Returned(self._payload()), Returned(self._payload()), Returned(b"", "too large")))

    def _settle(self) -> Any:
        delivery, reason = self._delivery(), self._choice(("", "broken", "kaputt"))
        if not delivery[0]:
            return self._take()
        options = {
            commands.Ack(*delivery, self._returned()): 5,
            commands.AckBatch((delivery, self._delivery()), (self._returned(), self._returned())): 1,
            commands.AckThen(*delivery, **self._several(delivery[0]), returned=self._returned()): 3,
            commands.Nack(*delivery, self._choice((0, 700)), reason=reason): 2,
            commands.Nack(*delivery, 700, unseen=True, reason=reason, snooze=True): 1,
            commands.Reject(*delivery, reason): 5,
            commands.Extend(*delivery, 2_000, progress=self._payload()): 2,
        }
        return self._rng.choices([*options], [*options.values()])[0]

    def _cancel(self) -> commands.Cancel:
        return commands.Cancel((self._choice([0, *self._model.jobs]),))

    def _redrive(self) -> StartSweep:
        dead = [each for each in self._model.jobs.values() if each.end == "dead" and each.state != "record"]
        queue = self._choice(dead).queue if dead else "a"
        ids = tuple(each.id for each in dead if self._happens(0.6)) if self._happens(0.6) else ()
        return _sweep(commands.Redrive(queue, ids=ids))

    def _purge(self) -> Any:
        """The model follows one purge of a queue at a time."""
        queue, steps = self._queue(), [step for step, _ in self._model.sweeps.values()]
        if any(isinstance(each, commands.Purge) and each.queue == queue for each in steps):
            return self._continue()
        return _sweep(commands.Purge(queue, self._choice(PURGED_STATES)))

    def _delete(self) -> StartSweep:
        return _sweep(commands.Delete(self._queue(), force=True))

    def _continue(self) -> Any:
        return ContinueSweep(self._choice([*self._model.sweeps])) if self._model.sweeps else self._take()

    def _move(self) -> Any:
        if running := [*self.replicas.machine.features.moves.running()]:
            move = self._choice(running)
            return MoveOn((Step(move.id, move.moved, self._choice((1, 3, 250))),))
        queue = job.queue if (job := self._job("ready")) else "a"
        to = self._choice([each for each in QUEUES if each != queue])
        return Move(queue, "" if job and job.source and self._happens(0.5) else to, 0, 0)

    def _configure(self, queue: str = "") -> commands.Configure:
        choice, queue = self._choice, queue or self._queue()
        return commands.Configure(
            queue,
            visibility_ms=2_000,
            max_deliveries=choice((1, 2, 3)),
            max_messages=choice((1_000,) * 5 + (8,)),
            max_bytes=choice((1 << 20,) * 5 + (SMALL_BYTES // 3,)),
            message_ttl_ms=choice((0, 0, 0, 3_000)),
            max_dead=choice((None,) * 9 + (1,)),
            dead_ttl_ms=choice((0, 0, 0, 5_000)),
            dedup_window_ms=1_000,
            dead_letter_queue=choice(("", "", "", "", "b") if queue == "failed" else ("", "failed")),
            keep_ms=choice(KEEPS_MS),
        )

    def _drain(self) -> None:
        """Ends all jobs. Only the timers that the state machine asks for may be needed to forget everything."""
        replicas, model = self.replicas, self._model
        for _ in range(1_000):
            if model.sweeps:
                replicas.apply([self._continue()])
            elif job := self._job("in_flight"):
                replicas.apply([commands.Ack(job.id)])
            elif job := self._job("dead"):
                replicas.apply([_sweep(commands.Purge(job.queue, (DEAD,)))])
            elif job := self._job("ready"):
                replicas.apply([commands.Dequeue(job.queue, 10)], 100)
            elif (due_ms := replicas.machine.next_due_ms()) is not None:
                replicas.advance(max(0, due_ms - model.now_ms))
            else:
                break
        replicas.check_empty()


def _sweep(step: Any) -> StartSweep:
    return StartSweep(step.OP, fields_of(step))
