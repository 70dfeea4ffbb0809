"""Applies log entries to a leader and to a restored replica, and compares the leader with `JobsModel`."""

import random
from collections import Counter
from collections.abc import Iterator
from typing import Any

from msgspec import UNSET
from msgspec.structs import asdict, astuple

from mufakat_server.common.structures.large_dict import TextDict
from mufakat_server.raft.payload_refs import PayloadRef, bytes_of, listed_in_all, ref_of
from mufakat_server.services.base.replicated.envelope import encode_command, fingerprint, join_commands
from mufakat_server.services.base.replicated.key_archive import KEEP_MS
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.queue.replicated import machine
from mufakat_server.services.queue.replicated.inspection import batches, jobs, queries
from mufakat_server.services.queue.replicated.model.events import ENDED_TOPIC
from mufakat_server.services.queue.replicated.model.messages import State
from mufakat_server.services.queue.replicated.storage.store import QueueStore
from tests.services.log import Log
from tests.services.queue.jobs_model import Batch, Job, JobsModel

STORE_COUNTS = (
    "bytes", "large_bytes", "memory_bytes", "reserved_bytes", "history_bytes", "dead_bytes", "bucket_reserve",
    "by_source", "bytes_by_source", "leftovers",
)  # fmt: skip
QUEUE_COUNTS = ("bytes", "memory_bytes", "record_bytes", "record_memory_bytes", "dead_bytes", "waiting", "records")


class Replicas:
    """Also the `Observer` of the model."""

    def __init__(self) -> None:
        self.model = JobsModel(self)
        self._leader = Log("queue")
        self._leader(RaiseVersion(KNOWN))
        self._follower: Log | None = None
        #: A snapshot that is not read yet, its entry and time, and the later entries with their results.
        self._unread: tuple[Iterator[Any], int, int, list[Any]] | None = None
        #: Encoded commands with an idempotency key, with their time and result.
        self._keyed: list[tuple[bytes, int, Any]] = []
        self._answers: list[Any] = []
        self._released: Counter[int] = Counter()
        self._waiting: set[int] = set()
        self._watch()

    @property
    def machine(self) -> machine.QueueMachine:
        return self._leader.machine.inner

    @property
    def store(self) -> QueueStore:
        return self.machine.store

    def _watch(self) -> None:
        """Lets the model see the state directly before and after each command, also inside a shared entry."""

        def watched(handler):
            def apply(context, command):
                self._follow()
                answer = handler(context, command)
                self._answers.append(answer)
                self.model.apply(command, answer)
                self._follow()
                return answer

            return apply

        self.machine._handlers = {kind: watched(each) for kind, each in self.machine._handlers.items()}
        self.store.awaited = range(-(1 << 40), 1 << 40)

    def _follow(self) -> None:
        self.model.follow(self._leader.time_ms)
        waiting = {id for id, each in self.store.messages.items() if each.state == State.WAITING}
        for id in self._waiting - waiting:
            message = self.store.messages.get(id)
            self._released[id] += message is not None and jobs.state_of(message) == "ready"
        assert not any(self._released[id] for id in waiting), "a final message is released at most once"
        self._waiting = waiting

    # The log

    def apply(self, commands: list[Any], after_ms: int = 0) -> None:
        """Applies the commands as one entry."""
        keys = [f"{self._leader.index}-{part}" for part in range(len(commands))]
        encoded = [
            encode_command(each, idempotency_key=key, fingerprint=fingerprint(each))
            for each, key in zip(commands, keys, strict=True)
        ]
        self._entry(join_commands(encoded) if len(encoded) > 1 else encoded[0], after_ms)
        for data, answer in zip(encoded, self._answers, strict=True):
            if answer.get("ok"):
                self._keyed.append((data, self._leader.time_ms, _comparable(answer)))

    def advance(self, after_ms: int) -> None:
        self._entry(None, after_ms)

    def retry(self, rng: random.Random) -> None:
        """Repeats recent commands, as clients do that have lost their answers."""
        recent = [each for each in self._keyed[-40:] if self._leader.time_ms - each[1] < KEEP_MS]
        popped = [each for each in recent if isinstance(each[2].get("item"), PayloadRef)]
        for data, _, answer in (*rng.sample(recent, min(2, len(recent))), *popped):
            assert (self._entry(data, 0), self._answers) == ({**answer, "replayed": True}, []), "a retry does nothing"
        self.model.seen["retried pop"] += len(popped)

    def _entry(self, data: bytes | None, after_ms: int) -> Any:
        self._answers = []
        result = _applied(self._leader, data, after_ms)
        self._follow()
        self._compare()
        if self._unread:
            self._unread[3].append((data, after_ms, result))
        if self._follower:
            assert _applied(self._follower, data, after_ms) == result
        return result

    def snapshot(self) -> None:
        """Takes a snapshot, or restores the follower from the one that was taken some entries ago."""
        self._compare_follower()
        if self._unread is None:
            self._unread = self._leader.machine.snapshot(), self._leader.index, self._leader.time_ms, []
            return
        self._follower = follower = Log("queue")
        (chunks, follower.index, follower.time_ms, entries), self._unread = self._unread, None
        follower.machine.restore(list(chunks))
        for data, after_ms, result in entries:
            assert _applied(follower, data, after_ms) == result
        self._compare_follower()

    def replace_leader(self) -> None:
        self._compare_follower()
        assert _derived(self._leader.restored()) == _derived(self._leader)
        if self._follower and not self._unread:
            self.model.seen["new leader"] += 1
            self._leader, self._follower = self._follower, None
            self._watch()

    def _compare_follower(self) -> None:
        if self._follower:
            assert _derived(self._follower) == _derived(self._leader)
            assert list(self._follower.machine.snapshot()) == list(self._leader.machine.snapshot())
        listed = [*listed_in_all(each for each in self.machine.payloads.copy() if isinstance(each, bytes))]
        assert len(dict(listed)) == len(listed), "a payload key is listed once"
        assert bytes_of(listed) == self.machine.payloads.large_bytes

    def check_empty(self) -> None:
        self._compare_follower()
        store, table = self.store, self.store.batches
        assert (self.model.jobs, self.model.batches) == ({}, {})
        counts = [getattr(store, name) for name in STORE_COUNTS]
        counts += [getattr(queue, name) for queue in store.queues.values() for name in QUEUE_COUNTS]
        counts += [store.tracked - sum(bool(each.settings.keep_ms) for each in store.queues.values())]
        counts += [table.bytes, store.popped.bytes, self.machine.payloads.large_bytes]
        counts += map(len, (store.messages, store.results, store.kept_ids, table, table.timers, table.pending))
        assert not any(counts), counts

    # Comparisons with the model

    def _compare(self) -> None:
        model, store, now_ms = self.model, self.store, self._leader.time_ms
        assert {id for id, _ in store.messages.items()} == model.jobs.keys()
        assert len(store.batches) == len(model.batches)
        undone, due_ms = [*model.undone()], self.machine.next_due_ms()
        if undone or model.has_batch_to_forget():
            assert due_ms is not None and due_ms <= now_ms, ("the next entry must follow immediately", undone)
        if undone:
            model.seen["deferred"] += 1
            is_exhausted = self._leader.context.steps >= machine.BATCH_STEPS_BEFORE_COMMAND_MAX
            assert is_exhausted or model.has_late_expiry, ("this entry had the steps for it", undone)
        for job in model.jobs.values():
            self._compare_job(job, now_ms)
        for batch in model.batches.values():
            self._compare_batch(batch, now_ms, is_settled=not undone)
        for name in model.settings:
            shown = queries.describe(store, name, now_ms)
            counts = [shown.ready, shown.delayed, shown.in_flight, shown.dead, shown.waiting, shown.records]
            states = "ready", "delayed", "in_flight", "dead", "waiting", "record"
            assert counts == [len(model.there(name, each)) for each in states], name
        pending = {each.name for each in model.batches.values() if not each.verdict or each.waiting}
        assert {store.batches[each].name for each in store.batches.pending} == pending
        assert model.ended <= {body for topic, body in self._leader.events if topic == ENDED_TOPIC}
        model.ended.clear()

    def _compare_job(self, job: Job, now_ms: int) -> None:
        message = jobs.find(self.store, job.id)
        assert (message is None) == job.is_leftover
        if message is None:
            return
        status = jobs.describe(self.store, job.id, message, now_ms, 0)
        expected = {
            "queue": job.source or job.queue,
            "dead_letter_queue": job.queue if job.source else UNSET,
            "state": job.shown,
            "ended": bool(job.end),
            "age_s": (now_ms - job.sent_ms) / 1000,
            "ended_ago_s": (now_ms - job.ended_ms) / 1000 if job.end else None,
            "due_in_s": (job.due_ms - now_ms) / 1000 if job.shown in ("delayed", "in_flight") else None,
            "keep": self.model.keep_ms(job) / 1000 or None,
            "forgotten_in_s": (job.due_ms - now_ms) / 1000 if job.state == "record" else None,
            "cancelling": (job.is_cancelling and not job.end) or UNSET,
            "batch": job.batch.name if job.batch else UNSET,
            "member": job.member or UNSET,
        }
        if not job.source or job.attempts:
            expected["attempts"] = job.attempts if job.source else job.deliveries
        if job.end != "dead" or job.attempts is not None:
            has_start = job.started_ms and (job.end or job.state == "in_flight")
            expected["started_ago_s"] = (now_ms - job.started_ms) / 1000 if has_start else None
        if job.kept_id:
            expected["dedup_id"] = job.kept_id[1]
            may_be_free = job.purged_in or job.state in ("ready", "delayed", "dead")
            assert jobs.id_named(self.store, *job.kept_id) == job.id or may_be_free, job
            assert [each.kept_id for each in self.model.jobs.values() if not each.is_leftover].count(job.kept_id) == 1
        wrong = {
            name: (getattr(status, name), each) for name, each in expected.items() if getattr(status, name) != each
        }
        assert not wrong, (job.id, job.shown, wrong)
        assert (self.progress_of(job), status.failed is UNSET) == (job.progress, job.failure is None), job.id
        assert not job.failure or job.failure in status.failed.reason, job.id
        assert _comparable(jobs.result_of(self.store, job.id)) == _comparable(job.result)
        assert job.result_missing in status.result_missing if job.result_missing else status.result_missing is UNSET

    def _compare_batch(self, batch: Batch, now_ms: int, *, is_settled: bool) -> None:
        store, real = self.store, self.store.batches.named(batch.name)
        assert real is not None, batch.name
        shown, outcomes = batches.summary_of(store.batches, real, now_ms), [each.outcome for each in batch.members]
        counts = len(outcomes), outcomes.count("unfinished"), outcomes.count("done"), batch.failed
        assert (shown.state, shown.ended, astuple(shown.counts)) == (batch.state, bool(batch.verdict), counts)
        assert (shown.parent, shown.age_s) == (batch.parent and batch.parent.name, (now_ms - batch.opened_ms) / 1000)
        assert shown.ended_ago_s == ((now_ms - batch.ended_ms) / 1000 if batch.verdict else None)
        assert not is_settled or shown.idle_s == (now_ms - batch.active_ms) / 1000
        finals = [(str(each.id), each.when, each.shown) for each in batch.finals]
        assert [*map(astuple, batches.finals_of(store, real))] == finals
        rows = [batches.member_at(store, real, at, ("",), now_ms) for at in batches.places(real, None, len(finals))]
        assert [(each.member, each.state) for each in rows] == [*map(_row_of, batch.members)]
        filtered = [len([*batches.places(real, only, len(finals))]) for only in ("unfinished", "done", "failed")]
        assert (len(rows), *filtered) == counts

    # `Observer`

    def place_of(self, job: Job) -> tuple[str, str]:
        if (message := self.store.messages.get(job.id)) is None:
            return "", "gone"
        return message.queue, "record" if message.is_record else State(message.state).name.lower()

    def end_of(self, job: Job) -> str | None:
        if (message := self.store.messages.get(job.id)) is not None:
            return jobs.state_of(message)
        batch = job.batch and self.store.batches.named(job.batch.name)
        return batch and jobs.JOB_STATES[batch.outcomes[batch.ids.index(job.id)]]

    def is_cancelling(self, job: Job) -> bool:
        return self.store.messages[job.id].is_cancelled

    def progress_of(self, job: Job) -> bytes:
        real = self.store.messages[job.id].job
        return real.progress if real else b""

    def has_result(self, job: Job) -> bool:
        return bool(jobs.result_of(self.store, job.id))

    def batch_state(self, batch: Batch) -> str:
        real = self.store.batches.named(batch.name)
        return "" if real is None else batches.state_of(self.store.batches, real)

    def has_queue(self, name: str) -> bool:
        return name in self.store.queues

    def sweep_state(self, sweep_id: int) -> str:
        sweep = self.machine.features.sweeps.get(sweep_id)
        return "running" if sweep.is_running else "full" if sweep.limit else "ended"


def _row_of(member: Job | Batch) -> tuple[str, str]:
    if isinstance(member, Job):
        return member.member, member.shown
    return member.name, "running" if member.outcome == "unfinished" else member.outcome


def _applied(log: Log, data: bytes | None, after_ms: int) -> Any:
    return log.advance(after_ms) if data is None else _comparable(log.apply(data, after_ms))


def _comparable(value: Any) -> Any:
    """Replaces large payloads with their references, which a restored replica has instead."""
    if isinstance(value, dict):
        return {name: _comparable(each) for name, each in value.items()}
    if isinstance(value, list):
        return [*map(_comparable, value)]
    return PayloadRef(ref_of(value)) if isinstance(value, bytes) and len(value) >= 512 else value


def _items(table: TextDict[int]) -> dict[str, int]:
    return {key: value for part in table.parts for key, value in part.items()}


def _derived(log: Log) -> dict[str, Any]:
    """Returns the derived fields. Snapshots omit them, and a restore recomputes them."""
    store = log.machine.inner.store
    table, every = store.batches, filter(None, map(store.batches.get, range(store.batches.last_id + 1)))
    return {
        **{name: getattr(store, name) for name in (*STORE_COUNTS, "tracked")},
        "queues": {name: [getattr(each, count) for count in QUEUE_COUNTS] for name, each in store.queues.items()},
        "kept_ids": {key: id for key, id in _items(store.kept_ids).items() if jobs.find(store, id)},
        "batches": [asdict(each) | {"places": _items(each.places), "epoch": 0} for each in every],
        "table": (table.bytes, [*table.timers], {*table.pending}),
        "used": (log.machine.used(), log.machine.inner.payloads.large_bytes),
    }
