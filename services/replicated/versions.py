"""Which kinds of entries this release knows, and which of them may be proposed in a group (`raft.versions`).

A node stops at an entry that it does not know: it must not guess. So that nodes of two releases can run beside each
other, what is new waits until all members of the group know it. The rule of the file:

- `KNOWN` rises by one with each release that adds a kind of command, or a field to one. A command that is new says
  `SINCE`, the version that it came with. A field that is new says so in `FIELDS_SINCE`, by its name, stands at the
  end and in `ADDED`: while it holds its default it is not written, and every node can read the command.
- What a command does never changes. What is to be done in another way is another command.
- A number is never used for two things: once a release has it, the next thing has the next number.
- Commands go to the log through `services.replicated.envelope`, which looks at all this.
"""

from collections.abc import Iterable, Iterator
from typing import Any, ClassVar

from msgspec import Struct

from mufakat_server.common.wire import pack, unpack
from mufakat_server.raft.core.types import Entry, EntryKind
from mufakat_server.raft.state_machine import VERSION_0

#: What this release knows.
#:
#:     0   the commands of `fc3f489`, carried out by its rules (`earliest.py` of each service), and `RaiseVersion`
#:     1   today's rules, and all commands of the releases before there were versions
#:     2   `beside` of the cache's `Fill`, `seen` of the queues' `GiveBack`
#:     3   `ids` of the queues' `Redrive`, `consumer` and `node` of their `Dequeue`
#:     4   `due_ms` of the queues' `GiveBack`, `exact` of the cache's `Invalidate`
#:     5   the end of version 0: who knows less would not notice it
#:     6   the cache's `Commit`
#:     7   the queues' `Cancel`, `AckThen`, `Schedule`, `Unschedule`, `Fire`, `Move`, `MoveOn` and `CancelMove`,
#:         groups, `dedup_id` and headers of what is put in, `several` and `wall_ms` of their `Dequeue`, `reason` of
#:         their `Nack` and `Reject`, new settings, labels, `begins` of their `Configure` and `EnqueueBatch`, and dead
#:         letters that say how they failed; the locks' `AcquireMany`, `period`, `slots` and `take` of their
#:         `Acquire`, `done` of their `Release`; entries that several commands share
#:     8   `sender`, `number`, `scripts` and `absent_since` of the cache's `Commit`, and its `Barrier`; an entry does
#:         a bounded amount of work; the queues' `ReachDate`, `ChangeDelay` and dates of new messages, their rules for
#:         redriven and moved messages (`REQUEUE_SINCE`) and for delays in FIFO queues (`FIFO_SINCE`), suspect
#:         deliveries (`UNANSWERED_SINCE`); the locks' rules `PASSING_SINCE` and `WITHDRAWN_TOGETHER_SINCE`
KNOWN = 8
#: From this version on, one entry does a bounded amount of work, and the entries after it do the rest. Entries of
#: earlier versions keep their effect.
BOUNDED_SINCE = 8
#: A log of version 0 is raised to this one at least.
AFTER_VERSION_0 = 5


class UnknownCommand(ValueError):
    """The log holds a command that this version does not know: the node must not guess and stops."""


class UnknownVersion(UnknownCommand):
    """The group's version is above what this release knows: commands may follow that it does not know."""

    def __init__(self, where: str, version: int, known: int) -> None:
        super().__init__(
            f"{where} version {version} of the group's log, and this release knows version {known}: it takes a newer "
            "release"
        )


class RaiseVersion(Struct, frozen=True):
    """From here on the log may hold what came with this version, and with those before it. All members said that they
    know it. A version that is reached already changes nothing."""

    OP: ClassVar[str] = "raise_version"
    version: int


#: How the bytes of such an entry begin.
_RAISING = pack([RaiseVersion.OP, (), None, None])[: 1 + len(pack(RaiseVersion.OP))]


class _Newest(dict[type[Any], int]):
    def __missing__(self, cls: type[Any]) -> int:
        fields: dict[str, int] = getattr(cls, "FIELDS_SINCE", {})
        version = self[cls] = max(getattr(cls, "SINCE", VERSION_0), *fields.values(), VERSION_0)
        return version


#: The version that a class of commands, or the last of its fields, came with.
newest = _Newest()


def since(command: Any) -> int:
    """The version that a command came with, all that its fields say included."""
    version: int = getattr(command, "SINCE", VERSION_0)
    for name, added in getattr(command, "FIELDS_SINCE", {}).items():
        if getattr(command, name) != command.ADDED[name]:
            version = max(version, added)
    return version


def check_entries(entries: Iterable[Entry], known: int) -> None:
    """Check that nothing in a log raises the version beyond what is known, before the first entry is carried out.

    Raises:
        UnknownVersion: an entry does. Whether or not it is committed: whoever wrote it here knew more.
    """
    for entry in entries:
        if entry.kind is EntryKind.COMMAND and entry.data.startswith(_RAISING):
            version = unpack(entry.data)[1][0]
            if version > known:
                raise UnknownVersion(f"entry {entry.index} begins", version, known)


def check_snapshot(chunks: Iterator[bytes], known: int) -> None:
    """Check that a snapshot is of a version that is known, by its first record, before anything of it is restored.

    Raises:
        UnknownVersion: it is not.
    """
    first = unpack(unpack(next(chunks))[0])
    if isinstance(first, dict) and first["version"] > known:
        raise UnknownVersion("the snapshot has", first["version"], known)
