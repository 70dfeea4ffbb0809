"""The hooks through which invariant checks observe the simulation.

A check subclasses `Observer` and overrides the hooks that it needs. `Observers` calls only the overridden hooks.
State hooks run after a node has finished a turn, and receive only the changes since the previous call.
"""

from __future__ import annotations

from collections.abc import Callable
from types import ModuleType
from typing import TYPE_CHECKING, Any

from mufakat_server.raft.core.messages import Message
from mufakat_server.raft.core.ready import Persist, ReadState
from mufakat_server.raft.core.types import Entry, Index, Role, SnapshotMeta, Term

if TYPE_CHECKING:
    from tests.simulation.invariants.group import Group
    from tests.simulation.invariants.replica import Replica


class Violation(AssertionError):
    """An invariant was violated. The message names the invariant and the node."""


class Observer:
    """Base class of all invariant checks. Its hooks do nothing."""

    #: The paper section or known bug that motivates the check.
    section = ""
    #: True if the check assumes that no node returns with an empty disk under its old id.
    trusts_disks = False

    def __init__(self, group: Group) -> None:
        self.group = group

    def fail(self, text: str) -> None:
        self.group.fail(f"{type(self).__name__} ({self.section}): {text}")

    def on_start(self, node: Replica) -> None:
        """Called after the node has created its core from the data on disk."""

    def on_receive(self, node: Replica, message: Message) -> None:
        """Called before the core receives `message`."""

    def on_sent(self, node: Replica, message: Message) -> None:
        """Called when the node sends `message`."""

    def on_state(self, node: Replica) -> None:
        """Called after the node has finished a turn."""

    def on_log(self, node: Replica, first: Index, entries: list[Entry], replaced: int) -> None:
        """Called when the in-memory log has new `entries` starting at `first`, which overwrote `replaced` old
        entries."""

    def on_role(self, node: Replica, role: Role, term: Term) -> None:
        """Called when the role or the term has changed. The arguments are the previous values."""

    def on_commit(self, node: Replica, before: Index, after: Index) -> None:
        """Called when the commit index has changed."""

    def on_applied(self, node: Replica, entry: Entry, result: Any) -> None:
        """Called after the state machine has applied `entry`."""

    def on_durable(self, node: Replica, persist: Persist) -> None:
        """Called when a write has become durable, before the core is notified."""

    def on_propose(self, node: Replica) -> None:
        """Called before the core receives commands."""

    def on_writer_slowed(self, node: Replica) -> None:
        """Called when a leader has rejected a write so that a follower can catch up."""

    def on_read_state(self, node: Replica, state: ReadState, floor: Index) -> None:
        """Called when a read gets its index. `floor` is the highest commit index of any node when the read began."""

    def on_snapshot(self, node: Replica, meta: SnapshotMeta) -> None:
        """Called when the node's own snapshot, or one that a leader sent, has become durable."""


def observers_in(*modules: ModuleType) -> list[type[Observer]]:
    """Returns the `Observer` subclasses that the modules define, in definition order."""
    return [
        value
        for module in modules
        for value in vars(module).values()
        if isinstance(value, type) and issubclass(value, Observer) and value.__module__ == module.__name__
    ]


_HOOKS = tuple(name for name in vars(Observer) if name.startswith("on_"))


class Observers:
    """Has an attribute for each hook, with the methods of the observers that override it, in the given order."""

    def __init__(self, watchers: list[Observer]) -> None:
        for hook in _HOOKS:
            base = getattr(Observer, hook)
            called: tuple[Callable[..., None], ...] = tuple(
                getattr(watcher, hook) for watcher in watchers if getattr(type(watcher), hook) is not base
            )
            setattr(self, hook, called)
