"""The clients: a sender of fan-out jobs, workers, an operator, a consumer that pops, and requests that wait.

A job's name determines what the job does, so each delivery repeats the same fan-out. Chance decides where it fails.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from itertools import count
from random import Random
from typing import Any

from mufakat_server.services.simulation.world import World
from tests.simulation.batches.history import Batch, History, Job, Wait
from tests.simulation.batches.requests import attempt, settle

#: The first queue keeps its dead letters, and the second forwards them.
QUEUES = ("plain", "forwarding")
#: No record expires and no wait times out during a run.
LONG_S = 3_000
WORKERS, DEPTH_MAX = 6, 3
#: The lengths of payloads and results. From 512 bytes on, a snapshot moves them to the payload files.
SIZES = (0, 600, 3_000)
LIVE = ("ready", "delayed", "in_flight")


class Crash(Exception):
    """The worker drops its delivery."""


class BatchCancelled(Crash):
    """A batch has refused a member, and always will."""


class Clients:
    def __init__(self, world: World) -> None:
        self.world, self.history, self.random = world, History(), Random(f"batches {world.seed}")
        #: While True, new jobs are sent, and the operator acts.
        self.is_busy = True
        #: The tasks that end after `is_busy`, and the others.
        self.senders: list[asyncio.Task] = []
        self.tasks: list[asyncio.Task] = []
        #: The idempotency key and the payload of each pop.
        self.pops: list[tuple[str, Any]] = []
        self._process, self._numbers = world.new_client(), count()

    @property
    def now_s(self) -> float:
        return self.world.loop.now_us / 1e6

    def ask(self, path: str, key: str = "", /, **fields: Any) -> Coroutine[Any, Any, dict[str, Any]]:
        return settle(self.world, self.random, path, key, **fields)

    def start(self) -> None:
        for queue, letters in zip(QUEUES, ({}, {"dead_letter_queue": "letters"}), strict=True):
            self.world.run(self.ask("config", queue=queue, keep=LONG_S, max_deliveries=0, retry_delay=0, **letters))
        for step, pause_s in ((self._submit, 4), (self._operate, 0.5), (self._pop, 1.5)):
            self.senders.append(self._process.start(self._repeat(step, pause_s), "sender"))
        self.tasks += [self._process.start(self._work(), "worker") for _ in range(WORKERS)]

    async def _repeat(self, step: Callable[[], Awaitable[None]], pause_s: float) -> None:
        while self.is_busy:
            await step()
            await asyncio.sleep(self.random.uniform(0, 2 * pause_s))

    def _chance(self, share: float, case: str) -> bool:
        if happens := self.random.random() < share:
            self.world.count(case)
        return happens

    # Sending

    def _message(self, name: str, batch: Batch | None, when: str = "") -> dict[str, Any]:
        self.history.jobs.setdefault(name, Job(name, batch, when))
        plan = Random(f"{self.world.seed} message {name}")
        place = {"when": when} if when else {"batch": batch.name, "member": name} if batch else {}
        return {"queue": plan.choice(QUEUES), "payload": {"name": name, "fill": "x" * plan.choice(SIZES)}, **place}

    def _on_id(self, name: str, message_id: str) -> Job:
        job = self.history.jobs[name]
        job.ids.add(message_id)
        if job.known_s > self.now_s:
            job.known_s = self.now_s
            self._start_waiting(job)
        return job

    async def _send(self, name: str, batch: Batch | None, **fields: Any) -> None:
        told = self._check_accepted(await self.ask("push", **self._message(name, batch), **fields))
        self._on_id(name, told["msg_id"])
        if told.get("duplicate"):
            self.world.count("known member")

    def _check_accepted(self, told: dict[str, Any]) -> dict[str, Any]:
        if not told["ok"]:
            self.world.count(told["reason"])
            raise BatchCancelled if told["reason"] == "batch_cancelled" else Crash
        return told

    async def _submit(self) -> None:
        await self._send(f"{next(self._numbers)}.fan", None)

    # Working

    async def _work(self) -> None:
        while True:
            began_s = self.now_s
            told = await self.ask("deq", queues=QUEUES, wait=1, visibility=1.5)
            if not told["ok"]:
                continue
            job = self._on_id(told["payload"]["name"], told["msg_id"])
            assert told.get("batch") == (job.batch and job.batch.name), told
            job.deliveries.append((began_s, self.now_s))
            if job.when == "succeeded":
                job.batch.settled_s = min(job.batch.settled_s, self.now_s)
            try:
                await self._run(job, {"msg_id": told["msg_id"], "receipt": told["receipt"]})
            except Crash:
                continue

    async def _run(self, job: Job, delivery: dict[str, str]) -> None:
        """A fan-out job never fails for good, because its batch would stay open for a day."""
        await asyncio.sleep(self.random.uniform(0, 0.4))
        progress, fields = None, {}
        if self._chance(0.3, "progress"):
            progress = {"of": delivery["receipt"]}
            self._check_accepted(await self.ask("extend", **delivery, visibility=1.5, progress=progress))
        if job.name.endswith(".fan"):
            with suppress(BatchCancelled):
                await self._fan_out(job, delivery)
        elif self._chance(0.1, "reject"):
            await self._end(job, "reject", **delivery, reason="it has failed")
            return
        elif job.name.endswith(".adds"):
            await self._send(f"{job.name}/added", job.batch, added_by=delivery)
            self.world.count("member adds a member")
        elif job.name.endswith(".then"):
            fields["then"] = [self._message(f"{job.name}/next", job.batch)]
        self._maybe_crash()
        if self._chance(0.06, "snooze") or self._chance(0.06, "nack"):
            await self.ask("nack", **delivery, delay=0.3, snooze=self.random.random() < 0.5)
        else:
            await self._acknowledge(job, delivery, progress, fields)

    async def _acknowledge(self, job: Job, delivery: dict[str, str], progress: Any, fields: dict[str, Any]) -> None:
        began_s, result = self.now_s, {**delivery, "fill": "r" * self.random.choice(SIZES)}
        told = self._check_accepted(await self._end(job, "ack", **delivery, result=result, **fields))
        job.acks.append((began_s, result, progress))
        job.settled_s = min(job.settled_s, self.now_s)
        if fields:
            self._on_id(f"{job.name}/next", told["msg_ids"][0])
            self.world.count("ack adds a member")

    async def _end(self, job: Job, path: str, **fields: Any) -> dict[str, Any]:
        began_s, told = self.now_s, await self.ask(path, **fields)
        if told["ok"]:
            job.ending_s = min(job.ending_s, began_s)
        return told

    def _maybe_crash(self, case: str = "crash") -> None:
        if self._chance(0.07, case):
            raise Crash

    async def _fan_out(self, job: Job, delivery: dict[str, str]) -> None:
        plan, name = Random(f"{self.world.seed} fan-out {job.name}"), f"{job.name}/"
        batch = self.history.batches.get(name) or Batch(name, job.batch)
        conditions = plan.sample(("succeeded", "failed", "ended"), plan.randint(1, 3))
        finals = [self._message(name + when, batch, when) for when in conditions]
        parent = {"parent": job.batch.name, "added_by": delivery} if job.batch else {}
        told = self._check_accepted(await self.ask("batch/open", name=name, final=finals, **parent))
        if name not in self.history.batches:
            self.history.batches[name] = batch
            self._start_waiting(batch)
        batch = self.history.batches[name]
        self.world.count("repeated open" if told.get("duplicate") else f"batch of depth {len(batch.lineage)}")
        for when, message_id in zip(conditions, told["msg_ids"], strict=True):
            self._on_id(name + when, message_id).batch = batch
        kinds = ("leaf", "leaf", "adds", "then", *(["fan"] * 2 if len(batch.lineage) < DEPTH_MAX else ()))
        for number in range(plan.randint(1, 4)):
            self._maybe_crash("crash in a fan-out")
            await self._send(f"{name}{number}.{plan.choice(kinds)}", batch)
        self._maybe_crash("crash in a fan-out")
        await self.ask("batch/close", name=name)

    # The operator

    async def _operate(self) -> None:
        if not (recent := [*self.history.batches.values()][-4:]):
            return
        batch, began_s = self.random.choice(recent), self.now_s
        shown = await self.read_batch(batch)
        members = [each for each in shown["members"] if "msg_id" in each]
        live = [each for each in members if each["state"] in LIVE and not each["member"].endswith(".fan")]
        if dead := [each for each in members if each["state"] == "dead"]:
            # The final messages go first. After the next failure of the batch, they would wait for a day.
            for each in [each for each in shown["final"] if each["state"] == "dead"] + dead:
                await self.redrive(batch, each["msg_id"])
        elif not shown["ended"] and self._chance(0.1, "cancel of a batch"):
            batch.cancelled_s = min(batch.cancelled_s, began_s)
            await self.ask("batch/cancel", name=batch.name)
        elif live and self._chance(0.2, "cancel of a member"):
            job = self.history.jobs[live[0]["member"]]
            told = await self.ask("cancel", queue=live[0]["queue"], msg_ids=[live[0]["msg_id"]])
            if told["results"][0]["state"] in ("cancelled", "in_flight"):
                job.ending_s = min(job.ending_s, began_s)

    async def redrive(self, batch: Batch, message_id: str) -> None:
        root, status = batch.lineage[-1], await self.ask("job", msg_id=message_id)
        root.redriven_s = min(root.redriven_s, self.now_s)
        queue = status.get("dead_letter_queue", status["queue"])
        assert (await self.ask("redrive", queue=queue, msg_ids=[message_id]))["moved"] == 1, status
        self.world.count(f"redrive from {queue}")

    async def read_batch(self, batch: Batch) -> dict[str, Any]:
        return self.on_read(batch, await self.ask("batch", name=batch.name))

    def on_read(self, target: Job | Batch, shown: dict[str, Any]) -> dict[str, Any]:
        assert shown["ok"], (target.name, shown)
        if isinstance(target, Job):
            rows = [(target, shown)]
        else:
            rows = [(self.history.jobs[each["member"]], each) for each in shown["members"] if "msg_id" in each]
            if shown["state"] == "succeeded":
                target.settled_s = min(target.settled_s, self.now_s)
        for job, row in rows:
            if row["state"] == "done" or "result" in row:
                job.results.append(row.get("result"))
        return shown

    # Popping

    async def _pop(self) -> None:
        """A record with the short `keep` ends before the retry, and must pass its payload on."""
        key, keep = f"pop{next(self._numbers)}", self.random.choice((0.5, 5, LONG_S))
        payload = key.ljust(self.random.choice(SIZES), "p")
        message_id = (await self.ask("push", queue="pops", payload=payload, keep=keep))["msg_id"]
        await asyncio.sleep(self.random.uniform(0, 1))
        self.pops.append((key, payload))
        for each in (self.pops[-1], self.random.choice(self.pops)):
            await self.check_pop(*each)
        if keep == LONG_S:
            assert (await self.ask("job", msg_id=message_id))["state"] == "done"
        elif len(payload) >= 512:
            self.world.count("pop of a large job with a short keep")

    async def check_pop(self, key: str, payload: str) -> None:
        told = await self.ask("pop", key, queue="pops")
        assert told.get("item") == payload, (key, told)

    # Waiting

    def _start_waiting(self, target: Job | Batch) -> None:
        self.tasks.append(asyncio.create_task(self._wait(target)))

    async def _wait(self, target: Job | Batch) -> None:
        """Waits at one node after another, until one has reported the end."""
        path, query = ("job", {"msg_id": target.id}) if isinstance(target, Job) else ("batch", {"name": target.name})
        while True:
            self.history.waits.append(wait := Wait(target, self.random.choice([*self.world.nodes]), self.now_s))
            answer = await attempt(self.world, wait.node, path, wait=LONG_S, **query)
            wait.ended_s = self.now_s
            if answer is not None and answer.status not in (503, 504):
                wait.answer = self.on_read(target, answer.json())
                return
            await asyncio.sleep(0.5)
