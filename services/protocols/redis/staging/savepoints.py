"""Records the changes of a batch of Redis commands, so that the current command or a part of it can be undone."""

from collections.abc import Callable, KeysView
from typing import Any

from mufakat_server.services.cache.reading import Row
from mufakat_server.services.cache.replicated.commands import MOVED, Message

from .invalidations import Invalidations
from .types import StagedChange

#: A savepoint: its depth, the number of messages, and the number of changes so far.
Mark = tuple[int, int, int]


class Savepoints:
    """The undo log of `services.protocols.redis.staging.changes.StagedChanges`."""

    __slots__ = (
        "_changes_count",
        "_messages_before",
        "_undo_log",
        "changes",
        "invalidations",
        "key_events",
        "messages",
        "on_fields_expired",
        "peek",
        "recreated",
        "side_changes",
    )  # fmt: skip

    # These three attributes exist only if `key_events` is set.
    #: Returns the stored row of a key. The conditional write does not depend on that read.
    peek: Callable[[str], Row | None]
    #: Called with this object and a key, after the due fields of that hash were removed.
    on_fields_expired: Callable[[Any, str], None]
    #: The changes that have removed due fields or an invalidated value. They are not the current command's own.
    side_changes: dict[str, StagedChange]

    def __init__(self) -> None:
        #: Changes of all commands, by key.
        self.changes: dict[str, StagedChange] = {}
        #: Created when a command first meets a value with tags.
        self.invalidations: Invalidations | None = None
        #: The keys that the current command has written after a staged removal. An undo does not shorten this.
        self.recreated: dict[str, None] = {}
        self.messages: list[Message] = []
        #: The keyspace notifications that are on (`SetKeyEvents.flags`).
        self.key_events = ""
        #: The previous change of each changed key: since the command began, and since each open savepoint.
        self._undo_log: list[dict[str, StagedChange | None]] = [{}]
        self._changes_count = self._messages_before = 0

    def mark(self, depth: int = 2) -> Mark:
        """Returns a savepoint for `undo`, and closes the savepoints of this depth or more. A command of a transaction
        has depth 1, and a call of a script has depth 2. Two savepoints are equal if nothing changed between them."""
        log = self._undo_log
        self._close(depth)
        while len(log) <= depth:
            log.append({})
        return depth, len(self.messages), self._changes_count

    def changed_names(self) -> KeysView[str]:
        """Returns the keys that the command has changed. Call this when it has ended."""
        if len(self._undo_log) > 1:
            self._close(1)
        return self._undo_log[0].keys()

    def changed_since(self, mark: Mark) -> list[str]:
        """Returns the keys that were changed since an open savepoint."""
        self._close(mark[0] + 1)
        return [*self._undo_log[-1]]

    def take_own_changes(self) -> dict[str, StagedChange | None]:
        """Returns the keys that a command has changed since the last savepoint, each with its previous change."""
        changed = self._undo_log[-1].copy() if self.side_changes else self._undo_log[-1]
        while self.side_changes:
            name, change = self.side_changes.popitem()
            if name in changed:
                changed[name] = change
                if self.changes[name] is change:
                    del changed[name]
        return changed

    def maybe_silence_deletion(self, name: str) -> bool:
        """Keeps the nodes from deriving the notification `del` from the latest change of a key. Returns whether they
        would have done so."""
        change = self.changes[name]
        is_deletion = change.value is None and change.removal != MOVED
        if is_deletion:
            self._record(name, StagedChange(None, removal=MOVED))
        return is_deletion

    def undo(self, mark: Mark | None = None) -> None:
        """Undoes the changes since `mark`, or all changes of the command."""
        depth, messages, _ = mark or (0, self._messages_before, 0)
        self._close(depth + 1)
        for name, before in self._undo_log.pop().items():
            if before is None:
                del self.changes[name]
                if self.invalidations is not None:
                    self.invalidations.on_undone(name)
            else:
                self.changes[name] = before
        self._undo_log.append({})
        del self.messages[messages:]

    def _close(self, depth: int) -> None:
        log = self._undo_log
        while len(log) > depth:
            newer = log.pop()
            if older := log[-1]:
                for name in newer:
                    if name not in older:
                        older[name] = newer[name]
            else:
                log[-1] = newer

    def _record(self, name: str, change: StagedChange) -> None:
        before = self.changes.get(name)
        self._undo_log[-1].setdefault(name, before)
        if before is not None and before.value is None and change.value is not None:
            self.recreated[name] = None
        self._changes_count += 1
        self.changes[name] = change
