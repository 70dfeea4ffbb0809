"""Defines the log versions, which determine the commands that a group may use (see also `raft.group.versions`).

A node stops when it meets an entry that it does not understand. To let two releases run in one cluster, a new
feature is used only after all members of the group support it. The rules are:

- `KNOWN` increases by one with each landing on the main branch that adds a command, a field or a rule.
- A command declares its own version, and those of its later fields (`Command`). A rule has a constant below.
- The effect of a command never changes. Different behaviour needs a new command.
- A version is frozen once it has landed, because users install from git. The next change gets the next number.
- Commands are proposed through `services.base.replicated.envelope`, which checks their versions. Only the leader's
  writer of Redis commands appends its own entries, which use nothing above the floor.
"""

from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any

from mufakat_server.common.wire import pack, unpack
from mufakat_server.raft.core.types import Entry, EntryKind

from .command import Command, CommandResult, Description
from .subjects import public

#: The highest log version that this release supports.
KNOWN = 27

# The table of versions. Each version lists its new commands and fields, and then the constants of its new rules.

# Version 0. The commands and rules of the oldest release (`services.compat`), and `RaiseVersion`.

# Version 1. The current rules of the state machines, and all commands from before log versions were introduced.

# Version 2. Queue: `GiveBack.seen`. Cache: `Fill.beside`.

# Version 3. Queue: `Redrive.ids`, `Dequeue.consumer`, `Dequeue.node`.

# Version 4. Queue: `GiveBack.due_ms`. Cache: `Invalidate.exact`.

# Version 5. A state of version 0 can be converted.

# Version 6. Cache: `ConditionalWrite`.

# Version 7. Lock: `AcquireMany`, `Release.done`; periods and slots of `Acquire`.
# Queue: `Cancel`, `AckThen`, `Schedule`, `Unschedule`, `Fire`, `Move`, `MoveOn`, `CancelMove`, `Dequeue.several`,
# `Dequeue.wall_ms`, `Nack.reason`, `Reject.reason`, `EnqueueBatch.begins`; the fields of `Configure` from `retry_ms`
# on; message groups, `dedup_id` and headers of `Enqueue`.
# An entry may batch several commands.
#: Lock: the deadlock search is skipped if no cycle is possible. Before, a search that is too long rejects a request.
FEWER_SEARCHES_SINCE = 7
#: Queue: a dead letter records its last failure.
FAILURES_SINCE = 7

# Version 8. Queue: `ReachDate`, `ChangeDelay`, `Receive`; dates of `Enqueue`, `EnqueueBatch` and `AckThen`.
# Cache: `Barrier`, `SetSubscriptions`; the fields of `ConditionalWrite` from `sender` on.
#: Applying one entry does a bounded amount of work, and later entries continue what is left.
BOUNDED_SINCE = 8
#: Lock: a request may move ahead of other waiters to avoid a deadlock.
REORDERING_SINCE = 8
#: Lock: cancelling a request for several keys undoes all its holds, not just one.
CANCELLED_TOGETHER_SINCE = 8
#: Queue: a redriven or moved message keeps its `dedup_id` and goes to the end of its group.
REQUEUE_SINCE = 8
#: Queue: a delayed message in a FIFO queue blocks the later messages of its group.
FIFO_SINCE = 8
#: Queue: deliveries that end by a timeout or disconnect are counted in `Details.unanswered`.
UNANSWERED_SINCE = 8
#: Queue: a new TTL of a `dead_letter_queue` also affects its messages. Before, their TTL is fixed on arrival.
ARRIVAL_SINCE = 8
#: Cache: a line without an expiry can be pinned.
PINNED_FOREVER_SINCE = 8
#: Cache: removals are recorded.
REMOVALS_SINCE = 8

# Version 9. Queue: `StartSweep`, `ContinueSweep`, `Extend.last_attempt`, `Redrive.after_id`, `Schedule.group`,
# `Schedule.dedup_id`. Cache: `SetClocks`, `SetEviction`, `SetKeyEvents`, `Piece`, `Joined`, `BeginLarge`,
# `StagePart`, `DecideLarge`, `SettleLarge`; messages of the kind `KEY_EVENT`; the fields of `ConditionalWrite` from
# `missing` on. Raft: beacons (`raft.messaging.queries`).
# A record of a snapshot may have any size. Cache: the leader runs the Redis writes of all nodes, and releases
# responses in log order. A timed hash, and the time of a consumer's last delivery, may be stored.
#: Evicted idempotency keys are archived. Before, they are forgotten.
ARCHIVE_SINCE = 9
#: Queue: `message_ttl` and the waiting time exclude the initial delay, and `dead_ttl` counts from the failure.
#: Before, all three count from the enqueue.
AGES_SINCE = 9
#: Queue: the ids in a deduplication window are stored as hashes.
HASHED_IDS_SINCE = 9
#: Queue: a new move has a scope. An older move ends when it reaches a blocked message group.
SCOPE_SINCE = 9
#: Queue: a redrive respects the limits of the queue, and requeues each dead letter at most once.
LIMITED_REDRIVE_SINCE = 9
#: Cache: key tags are invalidated. Before, they are ordinary tags.
KEY_TAGS_SINCE = 9
#: Cache: eviction policies, the categories `PERMANENT` and `CLAIMED`, and the rules of `admission`.
POLICIES_SINCE = 9

# Version 10.
#: Idempotency keys with an outdated scope are rejected (`key_scopes`).
SCOPES_SINCE = 10
#: Queue: a sweep has a scope. Before, it affects every id below its `before_id`, and the last step of a delete
#: removes the queue or resets its settings.
SWEEP_SCOPE_SINCE = 10
#: Cache: a write rejects a running fill that has announced the key tag with `WRITES`.
ANNOUNCED_WRITES_SINCE = 10

# Version 11. Queue: `Fire.headers`.
#: Queue: a queue records when each of its deliveries started.
RUNNING_SINCE = 11
#: Queue: a queue counts the skipped runs of its schedules.
SKIPPED_RUNS_SINCE = 11

# Version 12. Lock: `Acquire.value`, `CancelWaits.keep_ms`, `DropWaiters.keep_ms`.
# Cache: `RenewLeases`, `Incr.initial_ttl_ms`.

# Version 13. Cache: `Put.keep_copy`.

# Version 14. Queue: `ReportDisk`.
#: A snapshot refers to large payloads instead of containing them (`raft.payloads`).
PAYLOAD_FILES_SINCE = 14
#: Queue: memory and disk have separate limits, an unset `max_bytes` follows the disk limit, and nearly empty queues
#: have a reserve.
DISK_LIMIT_SINCE = 14
#: Cache: snapshots have "lines" rows. They are faster to restore than a row per line.
COLUMNS_SINCE = 14

# Version 15. Cache: `SetSharing`, `MarkUsed`.

# Version 16. All groups: `SetRoom`.

# Version 17. Lock: `RenewMany`.
#: Queue: at `queues_max`, an idle queue makes room for a new one, and `Configure` restarts a queue's idle time.
MAKING_ROOM_SINCE = 17

# Version 18. Queue: `DequeueFromSet`, `ConfigureGroup`, `Nack.hold`, `Reject.hold`, `Reject.delay_ms`; the fields of
# `Configure` from `concurrency` on.
#: Queue: its first message moves a queue to the end of the order of queues, which decides the labels in metrics.
USE_ORDER_SINCE = 18

# Version 19. Queue: `Nack.backs_off`, `Configure.unset`.
#: Queue: a delivery reports its visibility timeout, and a setting counts as set even if it has its stored default.
BACKOFF_SINCE = 19
#: Queue: only a limit that a user has set drops dead letters. Too many of them stop the sends of their queue.
DEAD_KEPT_SINCE = 19
#: Cache: the default policy evicts only copies. `Put.is_copy`, `PutMany.copies` and
#: `ConditionalWrite.copies` mark them.
COPIES_SINCE = 19

# Version 20. All groups: `SetRoom.short_node` and `SetRoom.absent`. All members send reports of their space, and none
# proposes `ReportDisk` for its disk. Raft: a leader can replace a member's disk in one change.
#: Lock: requests with different `slots` share a semaphore, and the lowest value applies. Before, they take turns.
MIXED_SLOTS_SINCE = 20

# Version 21. Queue: `until_started` of `Enqueue`, `EnqueueBatch`, `AckThen` and `Schedule`; `group` of `Purge`,
# `Redrive` and `Move`.
#: Queue: a message group whose concurrency is not 1 has no order. Only its running jobs take places, its retries take
#: its turn, and priorities apply within it.
UNORDERED_GROUPS_SINCE = 21
#: Queue: an `Extend` also moves the deadline of a cancelled message.
CANCELLED_EXTEND_SINCE = 21
#: Queue: a prefix skips each forwarded dead letter, whatever the settings are.
DEAD_MARK_SINCE = 21
#: Queue: the buckets of message groups count towards their queue, and end with their rate.
OWN_BUCKETS_SINCE = 21
#: Queue: a snapshot has the log version, because reads depend on it.
STORED_VERSION_SINCE = 21
#: Queue: a new move finds all message groups that a limit, pause or hold stops. Before, it finds only the oldest.
WAITING_GROUPS_SINCE = 21

# Version 22. Queue: `Nack.snooze`, `Cancel.queue`.
#: Queue: a delivery reports its message group, the age of its message, and whether it is the last attempt.
DELIVERY_FACTS_SINCE = 22
# Lock: `ForceRelease.max_token`. Cache: `EditLine`. Queue: `StartSweep.as_of`, `Move.as_of`, `Move.source`;
# `if_version` of `Configure`, `ConfigureGroup` and `Unschedule`.
#: Queue: a message gets a stamp in each new state except in flight, and a queue records its last arrival.
MARKS_SINCE = 22
#: Queue: a new move takes only messages in its scope. Before, it also takes newer ones that are ahead of them.
WALK_SINCE = 22

# Version 23. Queue: `Nack.interrupted`, `Unschedule.queue`.
#: Queue: its own TTL makes a started message a dead letter, and an expired message in flight keeps its `dedup_id`.
STARTED_KEPT_SINCE = 23
#: Queue: the `AckThen` of a cancelled message enqueues nothing.
CANCELLED_THEN_SINCE = 23
#: Queue: a `group_concurrency` of 1 counts as set if a client has given it.
CHOSEN_CONCURRENCY_SINCE = 23
#: Queue: the raise to this version removes Amazon's default retention from the queues that SQS has created.
CHOSEN_RETENTION_SINCE = 23
#: Queue: a schedule cannot replace a schedule of another queue.
OWN_SCHEDULES_SINCE = 23
#: Cache: a group without a chosen policy evicts only copies, and the lines that it could evict before (*legacy
#: lines*). A string of over 1 KiB is no lock, nor is a collection with elements of that average size.
DECLARED_COPIES_SINCE = 23
#: Lock: a lock remembers its last four periods that name a date.
DATED_PERIODS_SINCE = 23

# Version 24. Queue: `KeepQueues`.
#: Queue: the queues take turns at their due timers and rechecks. Before, the earliest timer of all goes first.
TIMER_TURNS_SINCE = 24
#: Queue: the messages without a group take one turn together, and a group keeps its place at each priority.
EQUAL_TURNS_SINCE = 24
#: Queue: a purge, a delete and the move of a small queue use the queue's indexes. Before, they scan all messages.
OWN_SCANS_SINCE = 24
#: Queue: the walk of a move skips a blocked message group, and returns to it. Before, it waits there.
SKIPPING_SINCE = 24
#: Queue: the memory limit reserves the growth of each new message.
GROWTH_SINCE = 24
#: Queue: a queue may take only its share of each limit for all messages, and a reason that does not fit is shortened.
SHARES_SINCE = 24

# Version 25. Queue: `OpenBatch`, `CloseBatch`, `CancelBatch`, `Configure.keep_ms`, `Extend.progress`,
# `Cancel.is_done`; `tracking` of `Enqueue`, `EnqueueBatch` and `AckThen`; `returned` of `Ack`, `AckBatch` and
# `AckThen`.
#: Queue: a forwarded dead letter keeps its reason, its delivery reports it, and a redrive by id sends it back.
JOBS_SINCE = 25

# Version 26. Queue: `Extend.interrupted`.

# Version 27. Queue: `PauseSchedule`, `ResumeSchedule`, `Prune`, `Schedule.declared`.
#: Queue: a schedule may have a cron expression such as `@daily` or `SAT-SUN`. An older leader could not fire it.
CRON_NAMES_SINCE = 27


class UnknownCommand(ValueError):
    """The log contains a command that this release does not support. The node must stop."""


class UnknownVersion(UnknownCommand):
    """The group's log version is newer than this release supports, so unknown commands may follow."""

    def __init__(self, where: str, version: int, known: int) -> None:
        super().__init__(f"{where} version {version} of the group's log, and this release knows version {known}")
        self.version = version


class RaiseVersionResult(CommandResult, total=False):
    version: int


class RaiseVersion(Command[RaiseVersionResult], frozen=True):
    """Raises the log version, after all members have confirmed that they support it. Later entries may use the
    features of this version. The command has no effect if the log already has this version or a higher one."""

    OP = "raise_version"
    DESCRIPTION = Description("log version", "version", public)
    version: int


#: The first bytes of an encoded `RaiseVersion`.
_RAISING = pack([RaiseVersion.OP, (), None, None])[: 1 + len(pack(RaiseVersion.OP))]


@cache
def newest(kind: type[Command]) -> int:
    """Returns the log version that introduced the command or its newest field."""
    return max([kind.SINCE, *kind.FIELDS_SINCE.values()])


@cache
def later_defaults(kind: type[Command]) -> dict[str, Any]:
    """Returns the defaults of the fields in `FIELDS_SINCE`, the last field first."""
    defaults = zip(reversed(kind.__struct_fields__), reversed(kind.__struct_defaults__), strict=False)
    return {name: default for name, default in defaults if name in kind.FIELDS_SINCE}


def since(command: Command) -> int:
    """Returns the lowest log version that supports this command with its current field values."""
    used = [name for name, default in later_defaults(type(command)).items() if getattr(command, name) != default]
    return max([command.SINCE, *map(command.FIELDS_SINCE.__getitem__, used)])


def check_entries(entries: Iterable[Entry], known: int) -> None:
    """Checks that no entry raises the log version above `known`. Call this before the first entry is applied.

    Raises:
        UnknownVersion: such an entry exists. Even an uncommitted one shows that a newer release wrote this log.
    """
    for entry in entries:
        if entry.kind is EntryKind.COMMAND and entry.data.startswith(_RAISING):
            version = unpack(entry.data)[1][0]
            if version > known:
                raise UnknownVersion(f"entry {entry.index} begins", version, known)


def check_snapshot(chunks: Iterator[bytes], known: int) -> None:
    """Reads the first record of a snapshot, and raises `UnknownVersion` if its log version is above `known`."""
    first = unpack(unpack(next(chunks))[0])
    if isinstance(first, dict) and first["version"] > known:
        raise UnknownVersion("the snapshot has", first["version"], known)
