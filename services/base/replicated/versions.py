"""Defines the log versions, which determine the commands that a group may use (see also `raft.versions`).

A node stops when it meets an entry that it does not understand. To let two releases run in one cluster, a new
feature is used only after all members of the group support it. The rules are:

- `KNOWN` increases by one with each landing on the main branch that adds a command, a field or a rule.
- A new command class declares its version in `SINCE`. A new field goes last in its class, with its version in
  `FIELDS_SINCE` and its default in `ADDED`. While the field has its default, it is not encoded, so older nodes can
  still read the command.
- The effect of a command never changes. Different behaviour needs a new command.
- A version is frozen once it has landed, because users install from git. The next change gets the next number.
- All commands are proposed through `services.base.replicated.envelope`, which checks their versions.
"""

from collections.abc import Iterable, Iterator
from typing import Any, ClassVar

from mufakat_server.common.wire import pack, unpack
from mufakat_server.raft.core.types import Entry, EntryKind
from mufakat_server.raft.state_machine import VERSION_0

from .command import Command, CommandResult

#: The highest log version that this release supports. The table lists the commands, fields and rules that each
#: version added. Names in capitals are constants; search for them to find the code of a rule.
#:     0   the commands and rules of the oldest release (`services.compat`), and `RaiseVersion`
#:     1   the current state machine rules, and all commands from before log versions were introduced
#:     2   cache: `Fill.beside`. Queue: `GiveBack.seen`
#:     3   queue: `Redrive.ids`, `Dequeue.consumer`, `Dequeue.node`
#:     4   queue: `GiveBack.due_ms`. Cache: `Invalidate.exact`
#:     5   the upgrade of a log from version 0 to the current rules (see `AFTER_VERSION_0`)
#:     6   cache: `ConditionalWrite`
#:     7   entries that batch several commands
#:         queue: `Cancel`, `AckThen`, `Schedule`, `Unschedule`, `Fire`, `Move`, `MoveOn`, `CancelMove`; message
#:         groups, `dedup_id` and headers; `several` and `wall_ms` of `Dequeue`; `reason` of `Nack` and `Reject`;
#:         new settings; labels; `begins` of `Configure` and `EnqueueBatch`; failure details in dead letters
#:         lock: `AcquireMany`; `period`, `slots` and `take` of `Acquire`; `Release.done`
#:     8   bounded work per entry
#:         cache: `Barrier`, `SetSubscriptions`; the fields of `ConditionalWrite` from `sender` on;
#:         `PINNED_FOREVER_SINCE`
#:         queue: `ReachDate`, `ChangeDelay`, `Receive`, dates of new messages; the rules for redriven and moved
#:         messages (`REQUEUE_SINCE`), delays in FIFO queues (`FIFO_SINCE`), suspect deliveries (`UNANSWERED_SINCE`)
#:         and the TTL in dead-letter queues (`ARRIVAL_SINCE`)
#:         lock: the rules `REORDERING_SINCE` and `CANCELLED_TOGETHER_SINCE`
#:     9   cache: every leader releases responses in log order (`ORDERED_SINCE`); `SetClocks`; the fields of
#:         `ConditionalWrite` from `missing` on; key tags (`KEY_TAGS_SINCE`); `Piece`, `Joined`;
#:         the commands of large commits;
#:         `SetEviction` and the rules of `POLICIES_SINCE`; `SetKeyEvents`, and messages of the kind `KEY_EVENT`
#:         queue: `StartSweep`, `ContinueSweep`, `Extend.last_attempt`, `Redrive.after_id`; `group` and `dedup_id` of
#:         `Schedule`; the rules `AGES_SINCE`, `HASHED_IDS_SINCE`, `SCOPE_SINCE` and `LIMITED_REDRIVE_SINCE`
#:         all groups: the archive of idempotency keys (`ARCHIVE_SINCE`); `SPLIT_RECORDS_SINCE`
#:    10   cache: `ANNOUNCED_WRITES_SINCE`. Queue: `SWEEP_SCOPE_SINCE`
#:         all groups: the scopes of idempotency keys (`SCOPES_SINCE`)
#:    11   queue: `Fire.headers`; the rules `RUNNING_SINCE` and `SKIPPED_RUNS_SINCE`
#:    12   cache: `RenewLeases`, `Incr.initial_ttl_ms`
#:         lock: `keep_ms` of `CancelWaits` and `DropWaiters`; `Acquire.value`
#:    13   cache: `Put.keep_copy`
#:    14   cache: `COLUMNS_SINCE`. Queue: `ReportDisk`; the rules `PAYLOAD_FILES_SINCE` and `DISK_LIMIT_SINCE`
KNOWN = 14
#: From this version on, a snapshot refers to large payloads instead of containing them (`raft.payloads`).
PAYLOAD_FILES_SINCE = 14
#: From this version on, applying one entry does a bounded amount of work, and later entries continue what is left.
#: Entries of earlier versions are still applied without this bound.
BOUNDED_SINCE = 8
#: The lowest version to which a log of version 0 can be raised. Older releases cannot convert a version 0 state.
AFTER_VERSION_0 = 5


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

    OP: ClassVar[str] = "raise_version"
    version: int


#: The first bytes of an encoded `RaiseVersion`.
_RAISING = pack([RaiseVersion.OP, (), None, None])[: 1 + len(pack(RaiseVersion.OP))]


class _Newest(dict[type[Any], int]):
    def __missing__(self, cls: type[Any]) -> int:
        fields: dict[str, int] = getattr(cls, "FIELDS_SINCE", {})
        version = self[cls] = max(getattr(cls, "SINCE", VERSION_0), *fields.values(), VERSION_0)
        return version


#: Maps a command class to the log version that introduced the class or its newest field.
newest = _Newest()


def since(command: Any) -> int:
    """Returns the lowest log version that supports this command with its current field values."""
    version: int = getattr(command, "SINCE", VERSION_0)
    for name, added in getattr(command, "FIELDS_SINCE", {}).items():
        if getattr(command, name) != command.ADDED[name]:
            version = max(version, added)
    return version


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
