"""Follows each accepted message through the queue state machine, and records every broken promise.

The reference model predicts exact results, so it repeats a wrong rule of the implementation. The ledger predicts
nothing. After each log entry, it asks whether the documentation allows what happened to each message.
"""

from collections import Counter
from dataclasses import dataclass, field
from itertools import permutations
from math import inf
from typing import Any

from mufakat_server.services.base.replicated.versions import DEAD_KEPT_SINCE
from mufakat_server.services.queue.replicated.batches.commands import CancelBatch, CloseBatch, Final, OpenBatch
from mufakat_server.services.queue.replicated.inspection import queries
from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.model.details import NO_DETAILS
from mufakat_server.services.queue.replicated.model.jobs import NO_TRACKING, Tracking
from mufakat_server.services.queue.replicated.model.limits import JOB_OVERHEAD_BYTES
from mufakat_server.services.queue.replicated.model.messages import DEAD, DELAYED, IN_FLIGHT, READY, WAITING, Message
from mufakat_server.services.queue.replicated.model.settings import QueueSettings
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn
from mufakat_server.services.queue.replicated.schedules.commands import Fire
from mufakat_server.services.queue.replicated.storage.records import RESULT_KEY
from mufakat_server.services.queue.replicated.storage.store import QueueStore
from mufakat_server.services.queue.replicated.sweeps.commands import ContinueSweep, StartSweep, step_of
from tests.services.queue.driver import Driver

#: The counters of removed messages.
REMOVALS = ("acknowledged", "purged", "expired", "dead_dropped", "moved")
#: No message of the workload counts more bytes than this, apart from its `Job`.
MESSAGE_BYTES_MAX = 1_000


@dataclass
class Account:
    """The history of one message. The ledger measures these times itself."""

    id: int
    sent: commands.Enqueue
    #: The state machine's record after the previous entry.
    record: Message
    #: The sort key within the message group. Messages with equal keys may come in any order.
    order: tuple[int, ...]
    #: The end of the planned delay, or 0 if the message no longer waits for it.
    planned_ms: int
    #: The start of the queue's `message_ttl`, or of `dead_ttl` for a dead letter.
    since_ms: int
    #: The end of the message's own TTL, or 0.
    expires_ms: int
    may_be_overtaken: bool
    #: The entry that put the message into its state. Only a sweep that starts later may affect the message.
    entered_index: int
    is_cancelled: bool = False
    #: The deliveries in its queue that count towards `max_deliveries`.
    attempts: int = 0
    #: True if a delivery has used an attempt or was interrupted, and no snooze has followed.
    has_started: bool = False
    #: The start of its snoozes in a row, and the end of the latest one. The end is 0 during a snooze.
    snoozed_ms: int = 0
    woken_ms: int = 0
    #: The features that had an effect on this message.
    features: set[str] = field(default_factory=set)
    #: Its own `keep`, or that of a queue that it has left.
    keep_ms: int = 0
    #: The entry that has released a final message.
    released_index: int = 0

    @property
    def tracking(self) -> Tracking:
        """A final message has a batch, but no key."""
        return self.sent.tracking or NO_TRACKING


@dataclass
class Sweep:
    """A running purge or redrive."""

    step: commands.Purge | commands.Redrive
    states: tuple[int, ...]
    start_index: int
    #: The messages that have been in these states since the start.
    owed: set[int]

    def includes(self, account: Account) -> bool:
        is_there = account.record.queue == self.step.queue and account.record.state in self.states
        return is_there and self.step.group in ("", account.sent.group) and account.entered_index < self.start_index


class Ledger:
    def __init__(self, driver: Driver) -> None:
        self.driver = driver
        self.accepted: list[Account] = []
        self.present: dict[int, Account] = {}
        #: The first violation of each promise.
        self.broken: dict[str, str] = {}
        self._removed: Counter[tuple[str, str]] = Counter()
        #: The holder and the end of each deduplication window, by queue and `dedup_id`.
        self._windows: dict[tuple[str, str], tuple[Account, int]] = {}
        #: For each running move, the messages that have been ready in its queue since it began.
        self._owed: dict[int, set[int]] = {}
        self._sizes: dict[str, tuple[int, int]] = {}
        self._command: Any = None
        #: The running sweeps by id, and the sweep that has a step in this entry.
        self._sweeps: dict[int, Sweep] = {}
        self._stepping: Sweep | None = None
        #: The ids of the messages of deleted queues.
        self._deleted: set[int] = set()
        self._known_settings: dict[str, QueueSettings] = {}
        #: The limits for dead letters that each queue was given. No other limit may drop one.
        self.given: dict[str, dict[str, int]] = {}
        #: The queues whose dead letters exceeded their `max_bytes` before this entry.
        self._stopped: set[str] = set()
        #: The jobs that have left a record, each with the end of its `keep`.
        self.remembered: dict[int, tuple[Account, int]] = {}
        #: The names of the batches that are closed.
        self._closed: set[str] = set()

    @property
    def store(self) -> QueueStore:
        return self.driver.machine.store

    def expect(self, holds: object, promise: str, subject: object) -> None:
        if not holds and promise not in self.broken:
            self.broken[promise] = f"entry {self.driver.index} at {self.driver.time_ms}, {self._command}: {subject}"

    def advance(self, after_ms: int) -> None:
        """Handles all deadlines, so that the next entry shows only the effect of its command."""
        self._command = None
        while after_ms or 0 < (self.driver.machine.next_due_ms() or 0) <= self.driver.time_ms:
            self.driver.advance(after_ms)
            self._audit({})
            after_ms = 0
        for account in self.present.values():
            self.expect(account.record.state != WAITING or not self._is_due(account), "final is released", account)

    def apply(self, command: Any) -> None:
        self._command = command
        if isinstance(command, commands.Configure):
            limits = {name: getattr(command, name) for name in ("max_dead", "dead_ttl_ms")}
            self.given.setdefault(command.queue, {}).update({k: v for k, v in limits.items() if v is not None})
        self._audit(self.driver(command))
        self.advance(0)

    def restore(self) -> None:
        """Continues with a state machine that was restored from a snapshot."""
        before = self._summary()
        self.driver = self.driver.restored()
        self.expect(self._summary() == before, "snapshot", before)

    def _summary(self) -> tuple[Any, ...]:
        store = self.store
        derived = (
            store.by_source,
            store.bytes_by_source,
            store.cutoffs,
            len(store.dates),
            len(store.calendar),
            len(store.consumers),
            store.reserved_bytes,
            store.tracked,
            {name: (each.bucket_reserve, each.record_bytes) for name, each in store.queues.items()},
        )
        return self.driver.state(), self.driver.machine.used(), derived, dict(store.leftovers)

    def _audit(self, answer: dict[str, Any]) -> None:
        self._begin_step(answer)
        stored = {id: each for id, each in self.store.messages.items() if id not in self._deleted}
        records = {id: each for id, each in stored.items() if not each.is_record}
        self._forget_records(stored)
        if isinstance(self._command, CloseBatch):
            self._closed.add(self._command.name)
        changed = [each for each in self.present.values() if records.get(each.id) != each.record]
        left = {each.id for each in changed if each.record.state == READY}
        moved = sum(records[each.id].queue != each.record.queue for each in changed if each.id in records)
        for account in filter(self._has_returned, changed):
            account.has_started = self._has_started(account)
        taken = [each for each in changed if each.id in left and each.id in records and not self._is_overdue(each)]
        for account in taken:
            self._check_order(account, left)
        self._check_moved_together(taken, records)
        for account in changed:
            if account.id in records:
                self._on_changed(account, records[account.id])
        for account in sorted(changed, key=self._may_expire_in_step):
            if account.id not in records:
                self._removed[account.record.queue, self._reason(account, answer, records)] += 1
                del self.present[account.id]
                if keep_ms := self._keep_ms(account):
                    account.features.add("jobs")
                    self.remembered[account.id] = account, self.driver.time_ms + keep_ms
        self._check_command(answer, records)
        self.expect(stored.keys() - records.keys() == self.remembered.keys(), "records", self.remembered.keys())
        self._check_moves(answer, left, moved)
        self._check_sweeps()
        self.expect(records.keys() == self.present.keys(), "only accepted messages", records)
        for name in self.store.queues:
            self._check_queue(name)
        self._check_memory(stored)
        self._stopped = set(filter(self._has_too_many_dead, self.store.queues))

    def _in(self, queue: str, *states: int, group: str = "") -> list[Account]:
        there = [each for each in self.present.values() if each.record.queue == queue and each.record.state in states]
        return [each for each in there if each.sent.group == group] if group else there

    def _settings(self, account: Account) -> QueueSettings:
        return self.store.queues[account.record.queue].settings

    # Records and batches. `test_jobs_random.py` checks their details.

    def _keep_ms(self, account: Account) -> int:
        return account.keep_ms or self._settings(account).keep_ms

    def _forget_records(self, stored: dict[int, Message]) -> None:
        step = self._command if self._stepping is None else self._stepping.step
        purges = [
            each
            for each in (step, *(each.step for each in self._sweeps.values()))
            if isinstance(each, commands.Purge)
        ]
        for id, (account, end_ms) in list(self.remembered.items()):
            if id not in stored:
                is_purged = any(each.queue == account.record.queue and max(each.states) > WAITING for each in purges)
                self.expect(is_purged or id in self._deleted or end_ms <= self.driver.time_ms, "keep", account)
                del self.remembered[id]

    def _is_due(self, final: Account) -> bool:
        """Returns True if the batch of a final message is closed, and has no unfinished member."""
        name = final.tracking.batch
        members = [each for each in self.accepted if each.tracking.batch == name and each.tracking.member]
        messages = filter(None, (self.store.messages.get(each.id) for each in members))
        return name in self._closed and all(each.state >= DEAD or each.is_forwarded for each in messages)

    def _is_cancelled_by_batch(self, account: Account) -> bool:
        is_named = isinstance(self._command, CancelBatch) and self._command.name == account.tracking.batch
        return is_named and account.record.state != DEAD and not account.record.is_forwarded

    def _on_opened(self, command: OpenBatch, answer: dict[str, Any]) -> None:
        (final,) = (Final(*each) for each in command.finals)
        tracking = Tracking(final.keep_ms, batch=command.name)
        sent = commands.Enqueue(final.queue, final.payload, ttl_ms=final.ttl_ms, group=final.group, tracking=tracking)
        self._on_sent(sent, int(answer.get("msg_ids", [0])[0]), False)

    # Changed and removed messages

    def _on_changed(self, account: Account, new: Message) -> None:
        old, now_ms, index = account.record, self.driver.time_ms, self.driver.index
        self.expect((new.payload, new.group) == (old.payload, old.group), "content", account)
        self._removed[old.queue, "moved"] += new.queue != old.queue
        if new.queue != old.queue:
            account.keep_ms = self._keep_ms(account)
        if old.state == WAITING:
            self.expect(new.state == READY and self._is_due(account), "final is not early", account)
            account.since_ms, account.order = now_ms, (index, inf, new.position(account.id))
            account.expires_ms, account.released_index = account.sent.ttl_ms and now_ms + account.sent.ttl_ms, index
        elif account.planned_ms:
            self.expect(account.planned_ms <= now_ms, "delay", account)
            account.features.add("delays")
            account.planned_ms = 0
            if not self._settings(account).is_sqs:
                account.since_ms = now_ms
        elif old.state == READY and new.queue != old.queue and not self._is_overdue(account):
            account.features.add("moves")
            (step,) = self._command.steps
            self.expect(
                self.driver.features.moves.get(step.move_id).said.group in ("", old.group), "moved group", account
            )
            # In a group without order, a move may take a message with a higher priority first.
            order = account.order if self._settings(account).group_concurrency == 1 else (new.position(account.id),)
            account.since_ms, account.order = now_ms, (index, *(() if account.may_be_overtaken else order))
        elif new.state == DEAD or new.queue != old.queue:
            self.expect(self._has_failed(account), "dead letter", account)
            self.expect(not self._is_overdue(account) or self._blames_ttl(account, new), "reason", new)
            account.features.add("dead_letters")
            account.since_ms, account.expires_ms, account.order = now_ms, 0, (index,)
        elif old.state == DEAD:
            is_asked = isinstance(self._command, commands.Redrive) and self._command.group in ("", old.group)
            self.expect(is_asked or self._is_stepped(account), "redriven", account)
            self.expect(not new.expires_ms, "ttl after redrive", new)
            account.since_ms, account.expires_ms, account.order = now_ms, new.expires_ms, (index, account.id)
        elif old.state == READY:
            self.expect(not self._is_expired(account) and not account.is_cancelled, "delivery", account)
            if isinstance(self._command, commands.DequeueFromSet):
                account.features.add("sets")
        self._follow_attempts(account, new)
        was_purged, account.record = self._is_purged(account), new
        stays_purged = was_purged and self._is_purged(account) and new.queue == old.queue and old.state != DEAD
        if (new.queue, new.state) != (old.queue, old.state) and not stays_purged:
            account.entered_index = index

    def _follow_attempts(self, account: Account, new: Message) -> None:
        old, now_ms = account.record, self.driver.time_ms
        if new.queue != old.queue or old.state == DEAD:
            account.attempts = account.snoozed_ms = 0
        elif old.state == IN_FLIGHT != new.state and self._is_snooze(account):
            self.expect(new.state == DELAYED and new.due_ms >= now_ms + self._command.delay_ms, "snooze", new)
            account.features.add("snoozes")
            account.attempts -= 1
            account.snoozed_ms, account.woken_ms = account.snoozed_ms or now_ms, 0
        elif old.state == IN_FLIGHT != new.state and self._is_unseen(account):
            account.attempts -= 1
        elif old.state == IN_FLIGHT != new.state:
            account.snoozed_ms = 0
        elif old.state == DELAYED and account.snoozed_ms:
            account.woken_ms = now_ms
            if self._settings(account).group_concurrency != 1:
                account.order = self.driver.index, new.position(account.id)
        account.attempts += old.state != IN_FLIGHT == new.state
        self.expect(new.deliveries == account.attempts, "attempts", (account, new))
        is_lowered = self._is_snooze(account) and self._command.hold and new.priority < old.priority
        self.expect(new.priority == old.priority or is_lowered, "priority", (account, new))

    def _is_snooze(self, account: Account) -> bool:
        return self._is_named(account, commands.Nack) and self._command.snooze

    def _is_unseen(self, account: Account) -> bool:
        return self._is_named(account, commands.Nack) and self._command.unseen

    def _has_started(self, account: Account) -> bool:
        """Returns `Account.has_started` for a message whose delivery ends in this entry."""
        if not self._is_unseen(account):
            return True
        return not self._command.snooze and (self._command.interrupted or account.has_started)

    def _is_overdue(self, account: Account) -> bool:
        """Returns True if the message's own TTL has ended after its job had started."""
        return account.has_started and 0 < account.expires_ms <= self.driver.time_ms

    def _blames_ttl(self, account: Account, dead: Message) -> bool:
        return "ttl" in dead.details.failure.reason or self._is_named(account, commands.Reject)

    def _is_named(self, account: Account, *kinds: type) -> bool:
        return isinstance(self._command, kinds) and self._command.msg_id == account.id

    def _has_returned(self, account: Account) -> bool:
        """Returns True if this entry ends a delivery of the message without an ack."""
        is_late = account.record.due_ms <= self.driver.time_ms
        is_refused = self._is_named(account, commands.Nack, commands.Reject)
        return account.record.state == IN_FLIGHT and (is_late or is_refused)

    def _has_failed(self, account: Account) -> bool:
        is_last = 0 < self._settings(account).max_deliveries <= account.attempts and not self._is_snooze(account)
        if self._is_overdue(account) and (account.record.state != IN_FLIGHT or self._has_returned(account)):
            return True
        return self._has_returned(account) and (is_last or self._is_named(account, commands.Reject))

    def _is_expired(self, account: Account) -> bool:
        settings = self._settings(account)
        if account.record.state == WAITING:
            return False
        if account.expires_ms:
            return account.expires_ms <= self.driver.time_ms
        if account.planned_ms and not settings.is_sqs:
            return False
        dead_ttl_ms = self.given[account.record.queue].get("dead_ttl_ms", 0)
        ttl_ms = dead_ttl_ms if account.record.state == DEAD else settings.message_ttl_ms
        return 0 < ttl_ms <= self.driver.time_ms - account.since_ms

    def _reason(self, account: Account, answer: dict[str, Any], records: dict[int, Message]) -> str:
        """Returns the counter that must include a message that has disappeared."""
        command, queue, state = self._command, account.record.queue, account.record.state
        is_waiting = state in (READY, DELAYED, WAITING)
        if self._is_named(account, commands.Ack, commands.AckThen) and answer["ok"]:
            if isinstance(command, commands.AckThen):
                account.features.add("then")
            return "acknowledged"
        if self._may_expire_in_step(account) and self._removed[queue, "purged"] == self._purged_total(queue):
            return "expired"
        if (
            (isinstance(command, commands.Purge) and self._purges_at_once(command, account))
            or (isinstance(command, commands.Cancel) and account.id in command.msg_ids and is_waiting)
            or (self._is_cancelled_by_batch(account) and is_waiting)
            or (state == WAITING and self._is_purged(account))
            or (account.is_cancelled and (self._has_returned(account) or self._is_named(account, commands.AckThen)))
            or (self._is_stepped(account) and isinstance(self._stepping.step, commands.Purge))
            or (self._is_purged(account) and self._is_replaced(account, records))
        ):
            return "purged"
        is_dropped = self.store.queues[queue].counters.dead_dropped > self._removed[queue, "dead_dropped"]
        if self._is_overdue(account):
            # Only `max_dead` may remove it, after it has become a dead letter.
            self.expect(is_dropped, "started job outlasts its ttl", account)
        has_expired = self._is_expired(account) and (state != IN_FLIGHT or self._has_returned(account))
        if has_expired and not (self._is_overdue(account) and is_dropped):
            return "expired"
        if state == DEAD or self._has_failed(account):
            failed_ms = account.since_ms if state == DEAD else self.driver.time_ms
            kept = [each.since_ms for each in self._in(queue, DEAD) if each.id in records]
            if len(kept) < self.given[queue].get("max_dead", inf):
                self.expect(False, "dead_ttl", account)
            else:
                self.expect(failed_ms <= min(kept), "max_dead", account)
            return "dead_dropped"
        self.expect(False, "no loss", account)
        return "lost"

    def _purges_at_once(self, purge: commands.Purge, account: Account) -> bool:
        return account in self._in(purge.queue, *purge.states, group=purge.group)

    def _is_replaced(self, account: Account, records: dict[int, Message]) -> bool:
        """Returns True if this entry has added a message to the queue, which can take over a `dedup_id`."""
        is_added = any(id not in self.present and each.queue == account.record.queue for id, each in records.items())
        return is_added and (account.record.details or NO_DETAILS).reserved_id != ""

    def _check_order(self, account: Account, left: set[int]) -> None:
        """Checks a message that is delivered or moved. `left` has the ready messages that this entry has taken."""
        for other in self._in(account.record.queue, READY, DELAYED, IN_FLIGHT) if account.sent.group else ():
            if other.sent.group != account.sent.group or other is account or self._is_expired(other):
                continue
            is_concurrent = self._settings(account).group_concurrency != 1
            is_less_urgent = other.record.priority < account.record.priority
            if is_concurrent and (other.record.receipt or other.id in left or is_less_urgent):
                continue
            if other.id in left:
                self.expect(isinstance(self._command, MoveOn) or self._command.several, "group order", other)
                continue
            is_running = other.record.state != READY and not other.planned_ms
            is_earlier = other.order < account.order and not other.may_be_overtaken
            self.expect(not is_running and not is_earlier, "group order", (account, other))
            # The other message has to wait for this message.
            account.features.add("groups")
            other.features.add("groups")

    def _check_moved_together(self, taken: list[Account], records: dict[int, Message]) -> None:
        """One step keeps the order of a group's messages that have the same priority, even if the group has none."""
        moved = [each for each in taken if each.sent.group and records[each.id].queue != each.record.queue]
        for one, other in permutations([each for each in moved if not each.may_be_overtaken], 2):
            is_alike = (one.sent.group, one.record.priority) == (other.sent.group, other.record.priority)
            if is_alike and one.order < other.order and not other.record.receipt:
                is_kept = records[one.id].position(one.id) < records[other.id].position(other.id)
                self.expect(is_kept or one.record.receipt, "group order", (one, other))

    # Commands

    def _check_command(self, answer: dict[str, Any], records: dict[int, Message]) -> None:
        command = self._command
        is_cancelled = isinstance(command, commands.AckThen) and self._acknowledged().is_cancelled
        if isinstance(command, commands.Ack | commands.AckThen):
            self.expect((answer["ok"] or is_cancelled) == (command.msg_id not in records), "ack", answer)
        match command:
            case commands.AckThen() if is_cancelled and not answer["ok"]:
                pass
            case commands.Enqueue():
                self._on_sent(command, int(answer.get("msg_id", 0)), "duplicate" in answer)
            case commands.AckThen(messages=[fields], more=[more], dates_ms=[date_ms], until_started=[until_started]):
                self.expect(not is_cancelled, "cancelled job sends nothing", answer)
                sent = commands.Enqueue(*fields, *more, date_ms, until_started, *command.tracking)
                self._on_sent(sent, int(answer.get("msg_ids", [0])[0]), "duplicates" in answer, "then")
            case Fire(firings=[firing]):
                schedule = self.driver.features.schedules.get(firing.name)
                spec, id = schedule.said, self.store.next_id - 1 if schedule.outcome == "fired" else 0
                fields = spec.queue, spec.payload, spec.priority, spec.delay_ms, spec.ttl_ms
                sent = commands.Enqueue(*fields, spec.group, spec.dedup_id, True, until_started=spec.until_started)
                self._on_sent(sent, id, schedule.outcome == "skipped", "schedules")
            case commands.Cancel(msg_ids=[id]) if answer["results"][0]["state"] == "in_flight":
                self.present[id].is_cancelled = True
            case OpenBatch():
                self._on_opened(command, answer)
            case CancelBatch():
                for account in filter(self._is_cancelled_by_batch, self.present.values()):
                    self.expect(account.record.is_cancelled, "batch is cancelled", account)
                    account.is_cancelled = True
            case commands.Purge():
                # The purge of the last member releases a final message.
                left = self._in(command.queue, *command.states, group=command.group)
                self.expect(all(each.released_index == self.driver.index for each in left), "purge", answer)
            case commands.Redrive():
                left = self._in(command.queue, DEAD, group=command.group)
                self.expect(not left or self._is_full(command.queue), "redrive", answer)

    def _on_sent(self, sent: commands.Enqueue, id: int, is_duplicate: bool, *features: str) -> None:
        """Checks the result of a send. `id` is 0 if the result names no message."""
        now_ms, holders = self.driver.time_ms, self._holders(sent) if sent.dedup_id else []
        if is_duplicate:
            self.expect(any(id in (0, each.id) for each in holders), "deduplication", holders)
            for each in holders:
                each.features.add("deduplication")
            return
        if not id:
            self.expect(self._refuses(sent.queue), "rejection", sent)
            for each in self._in(sent.queue, READY, DELAYED, IN_FLIGHT):
                each.features.add("full_queues")
            return
        self.expect(not holders, "deduplication", holders)
        # A job may replace itself with a follow-up.
        is_replacement = "then" in features and self._acknowledged().record.queue == sent.queue
        self.expect(is_replacement or sent.queue not in self._stopped, "too many dead letters", sent)
        record = self.store.messages.get(id)
        assert record is not None and id not in self.present, (id, sent)
        planned_ms = sent.date_ms or (sent.delay_ms and now_ms + sent.delay_ms)
        stored = record.queue, record.payload, record.group, (record.details or NO_DETAILS).dedup_id
        self.expect(stored == (sent.queue, sent.payload, sent.group, sent.dedup_id * sent.until_done), "content", id)
        tracking = sent.tracking or NO_TRACKING
        is_final = tracking.batch and not tracking.member
        self.expect(record.state == (WAITING if is_final else DELAYED if planned_ms else READY), "delay", record)
        account = self.present[id] = Account(
            id,
            sent,
            record,
            (self.driver.index,),
            planned_ms,
            now_ms,
            sent.ttl_ms and now_ms + sent.ttl_ms,
            may_be_overtaken=bool(planned_ms) and not sent.queue.endswith(".fifo"),
            features={*features, *(["jobs"] if tracking.batch else [])},
            entered_index=self.driver.index,
            keep_ms=tracking.keep_ms,
        )
        self.accepted.append(account)
        if sent.dedup_id and not sent.until_done and not tracking.is_kept_id:
            self._windows[sent.queue, sent.dedup_id] = account, now_ms + self._settings(account).dedup_window_ms

    def _acknowledged(self) -> Account:
        return next(each for each in self.accepted if each.id == self._command.msg_id)

    def _holders(self, sent: commands.Enqueue) -> list[Account]:
        """Returns the messages that make `sent` a duplicate."""
        first, end_ms = self._windows.get((sent.queue, sent.dedup_id), (None, 0))
        if end_ms > self.driver.time_ms:
            return [first]
        # In the workload, a job with a kept id has its own `keep`.
        records = [
            each for id, (each, _) in self.remembered.items() if not self.store.is_purged(id, self.store.messages[id])
        ]
        kept = [each for each in (*self.present.values(), *records) if each.tracking.is_kept_id]
        return [each for each in kept if (each.sent.queue, each.sent.dedup_id) == (sent.queue, sent.dedup_id)] + [
            each
            for each in self._in(sent.queue, READY, DELAYED, IN_FLIGHT)
            if (each.record.details or NO_DETAILS).reserved_id == sent.dedup_id
            and not (each.sent.until_started and each.record.state == IN_FLIGHT)
            and not each.is_cancelled
            and not self._is_purged(each)
            and (each.record.state == IN_FLIGHT or not self._is_expired(each))
        ]

    def _check_moves(self, answer: dict[str, Any], left: set[int], moved: int) -> None:
        if isinstance(self._command, Move) and answer["ok"]:
            owed = {each.id for each in self._in(self._command.queue, READY, group=self._command.group)}
            self._owed[int(answer["move_id"])] = owed
        if isinstance(self._command, MoveOn):
            (step,) = self._command.steps
            self.expect(
                self.driver.features.moves.get(step.move_id).moved == step.moved + moved, "move progress", moved
            )
        for id, owed in list(self._owed.items()):
            owed -= left
            move = self.driver.features.moves.get(id)
            if scope := getattr(self.store.queues.get(move.said.queue), "drain", None):
                included = sum(scope.includes(each.id, each.record) for each in self._in(move.said.queue, READY))
                self.expect(scope.ready == included, "move scope", scope)
            if move.state == "completed":
                remaining = [each for each in owed if not self._is_expired(self.present[each])]
                is_overtaken = move.moved == move.count
                self.expect(not remaining, "move overtaken" if is_overtaken else "move completed", (move, remaining))
            elif move.state == "failed":
                ready = self._in(move.said.queue, READY)
                targets = {move.said.to or (each.record.details or NO_DETAILS).source for each in ready}
                holds = {"no_source": "" in targets, "queue_full": any(map(self._refuses, targets - {""}))}
                self.expect(holds.get(move.trouble), "move failed", move)
            if move.state != "running":
                del self._owed[id]

    # Sweeps

    def _is_purged(self, account: Account) -> bool:
        return any(isinstance(each.step, commands.Purge) and each.includes(account) for each in self._sweeps.values())

    def _is_stepped(self, account: Account) -> bool:
        return self._stepping is not None and self._stepping.includes(account)

    def _may_expire_in_step(self, account: Account) -> bool:
        """A step can remove an expired message itself, or let it expire by unblocking its message group."""
        is_in_group = account.record.state == READY and account.sent.group != ""
        return self._is_stepped(account) and is_in_group and self._is_expired(account)

    def _purged_total(self, queue: str) -> int:
        return self.store.queues[queue].counters.purged

    def _begin_step(self, answer: dict[str, Any]) -> None:
        command, self._stepping = self._command, None
        if isinstance(command, ContinueSweep):
            self._stepping = self._sweeps.get(command.sweep_id)
        if not isinstance(command, StartSweep):
            return
        step = step_of(command.op, command.fields)
        if isinstance(step, commands.Delete):
            self._on_deleted(step.queue)
            return
        states = step.states if isinstance(step, commands.Purge) else (DEAD,)
        owed = {each.id for each in self._in(step.queue, *states, group=step.group)}
        self._stepping = Sweep(step, states, self.driver.index, owed)
        self._sweeps[int(answer.get("sweep_id", 0))] = self._stepping

    def _on_deleted(self, name: str) -> None:
        """The first step of a delete must have its whole effect."""
        self.expect(name not in self.store.queues, "delete", name)
        gone = {each.id for each in self._in(name, READY, DELAYED, IN_FLIGHT, DEAD, WAITING)}
        for id in gone:
            self.present.pop(id).features.add("sweeps")
            self.expect(queries.find(self.store, id, self.driver.time_ms, wall_ms=0) is None, "delete", id)
        self._deleted |= gone | {id for id, (each, _) in self.remembered.items() if each.record.queue == name}
        self._owed = {id: owed - gone for id, owed in self._owed.items()}
        self._windows = {key: window for key, window in self._windows.items() if key[0] != name}
        self._removed = Counter({key: count for key, count in self._removed.items() if key[0] != name})
        self._known_settings.pop(name, None)
        self.given.pop(name, None)

    def _check_sweeps(self) -> None:
        for id, sweep in list(self._sweeps.items()):
            queue = sweep.step.queue
            sweep.owed &= {each.id for each in self._in(queue, *sweep.states)}
            if id in self.driver.features.sweeps.running:
                for each in self._in(queue, READY, DELAYED, IN_FLIGHT, DEAD):
                    each.features.add("sweeps")
                continue
            del self._sweeps[id]
            if isinstance(sweep.step, commands.Purge):
                self.expect(not sweep.owed, "purge", sweep)
            else:
                is_done = all(self._is_purged(self.present[each]) for each in sweep.owed)
                self.expect(is_done or self._is_full(queue), "redrive", sweep)

    # Queues

    def _size(self, name: str) -> tuple[int, int]:
        live = self._in(name, READY, DELAYED, IN_FLIGHT, WAITING)
        return len(live), sum(each.record.counted_bytes for each in live)

    def _is_full(self, name: str) -> bool:
        settings, (count, size) = self.store.queues[name].settings, self._size(name)
        # The holds and rates of message groups count too.
        size += self.store.queues[name].rate_bytes(self.driver.version)
        count += sum(each.record.queue == name for each, _ in self.remembered.values())
        size += self.store.queues[name].record_bytes + (JOB_OVERHEAD_BYTES if self.store.tracked else 0)
        return count >= settings.max_messages or size + MESSAGE_BYTES_MAX > settings.max_bytes

    def _has_too_many_dead(self, name: str) -> bool:
        size = sum(each.record.counted_bytes for each in self._in(name, DEAD))
        return self.driver.version >= DEAD_KEPT_SINCE and size > self.store.queues[name].settings.max_bytes

    def _refuses(self, name: str) -> bool:
        return self._is_full(name) or name in self._stopped

    def _memory_of(self, id: int) -> int:
        result = self.store.results.get(RESULT_KEY + id)
        return self.store.sizes_of(id, self.store.messages[id])[1] + (0 if result is None else result.counted_bytes)

    def _check_memory(self, records: dict[int, Message]) -> None:
        store, sizes = self.store, Counter[tuple[str, bool]]()
        for id, each in records.items():
            sizes[each.queue, each.state == DEAD] += self._memory_of(id)
        for name, queue in store.queues.items():
            counted = queue.memory_bytes - queue.dead_memory_bytes, queue.dead_memory_bytes
            self.expect(counted == (sizes[name, False], sizes[name, True]), "memory", name)
        leftovers = sum(map(self._memory_of, store.messages.existing(self._deleted)))
        self.expect(store.memory_bytes == sizes.total() + leftovers, "memory", store.memory_bytes)

    def _check_queue(self, name: str) -> None:
        queue, now_ms = self.store.queues[name], self.driver.time_ms
        if isinstance(self._command, commands.Configure):
            self._known_settings[name] = queue.settings
        self.expect(queue.settings == self._known_settings.get(name), "settings", name)
        counted = {each: getattr(queue.counters, each) for each in REMOVALS}
        self.expect(counted == {each: self._removed[name, each] for each in REMOVALS}, "counters", (name, counted))
        held = len(queue) - queue.records
        self.expect(queue.counters.enqueued == held + sum(counted.values()), "counters", (name, counted))
        # A queue may be above a limit that was lowered, but it must not grow then.
        count_before, size_before = self._sizes.get(name, (0, 0))
        count, size = self._sizes[name] = self._size(name)
        self.expect(count <= max(count_before, queue.settings.max_messages), "max_messages", (name, count))
        self.expect(size <= max(size_before, queue.settings.max_bytes), "max_bytes", (name, size))
        if queue.scopes is not None and queries.limited_by(self.store, queue, now_ms):
            for each in self._in(name, READY):
                each.features.add("limits")
        snoozed = [each for each in self._in(name, READY, DELAYED, IN_FLIGHT) if each.snoozed_ms]
        durations = {each.id: (each.woken_ms or now_ms) - each.snoozed_ms for each in snoozed}
        duration_ms, id = (queue.snoozes and queue.snoozes.longest(now_ms)) or (None, None)
        self.expect(duration_ms == durations.get(id) == max(durations.values(), default=None), "snoozed", durations)
        since_ms = min((each.since_ms for each in self._in(name, READY)), default=now_ms)
        self.expect(queries.oldest_ready_s(self.store, name, now_ms) <= (now_ms - since_ms) / 1000, "age", name)
