"""Observes the entries that replicas apply. They are committed, so any replica shows what really happened."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.envelope import unpack_command
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.cache.databases import key_in
from mufakat_server.services.cache.replicated import line_changes
from mufakat_server.services.cache.replicated.collection import Collection
from mufakat_server.services.cache.replicated.line import Line
from mufakat_server.services.cache.replicated.store import TRANSITION_TOPIC, LineStore

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: The start of the name of each lock.
LOCK = "lock-"


def may_evict(policy: str, *, is_lock: bool, is_collection: bool, expires: bool, is_copy: bool) -> bool:
    """The table of docs/reference/cache-rules.md, written without the product's categories."""
    allowed = {"noeviction": False, "volatile-first": not is_collection, "volatile-lru": expires, "allkeys-lru": True}
    allowed["copies-lru"] = is_copy
    return allowed[policy] and not is_lock


class Replicas:
    def __init__(self, run: Run) -> None:
        self._run, self._world = run, run.world
        #: The highest log version that a replica has used.
        self.version = 0
        #: The eviction policy after the latest entry.
        self.policy = ""
        #: The elements of evicted collections.
        self.evicted: set[bytes] = set()
        #: For the stored value of each expired lock: when the first replica removed it.
        self.expired_us: dict[bytes, int] = {}
        #: The values that their writers have declared copies, as JSON.
        self.copies: set[bytes] = set()
        #: The log indexes of the entries that may have written a copy. No Redis client's write is among them.
        self._puts: set[int] = set()
        #: Log index -> the first node that applied it, and its changes of lines.
        self._changes: dict[int, tuple[str, list[tuple[str, str, int]]]] = {}

    @contextmanager
    def observed(self) -> Iterator[None]:
        drop = line_changes.drop

        def observed_drop(store: LineStore, context: ApplyContext, line: Line, cause: str) -> None:
            self._on_drop(store, context, line, cause)
            drop(store, context, line, cause)

        def compared(apply: Callable[..., Any]) -> Callable[..., Any]:
            def compared_apply(machine: ReplicatedMachine, context: ApplyContext, *command: bytes) -> Any:
                if command and unpack_command(command[0])[0] in ("put", "mput"):
                    self._puts.add(context.index)
                result = apply(machine, context, *command)
                self._on_applied(machine, context)
                return result

            return compared_apply

        methods = {name: compared(getattr(ReplicatedMachine, name)) for name in ("apply", "advance")}
        with patch.object(line_changes, "drop", observed_drop), patch.multiple(ReplicatedMachine, **methods):
            yield

    def _on_applied(self, machine: ReplicatedMachine, context: ApplyContext) -> None:
        if machine.version > self.version > 1 and self._run.phase == "faults":
            self._world.count("mixed: version raised among faults")
        self.version = max(self.version, machine.version)
        lists = (body for topic, body in context.events if topic == TRANSITION_TOPIC)
        changes = [(each.key, each.cause, each.version_before) for transitions in lists for each in transitions]
        node = self._world.loop.process.name
        if context.index not in self._changes:
            self.policy = machine.inner.store.policy.name
        first, expected = self._changes.setdefault(context.index, (node, changes))
        if changes != expected:
            self._run.fail(f"replicas differ at entry {context.index}: {first} made {expected}, and {node} {changes}")

    def _on_drop(self, store: LineStore, context: ApplyContext, line: Line, cause: str) -> None:
        if context.index in self._changes:
            return
        count, policy, value = self._world.count, store.policy.name, line.value
        is_lock = key_in(line.key)[1].startswith(LOCK.encode())
        if cause == "expire" and is_lock and isinstance(value, bytes):
            self.expired_us[value] = self._world.loop.now_us
        if line.tags:
            count(f"mixed: {cause} of a tagged value")
        if store.large is not None:
            count(f"mixed: {cause} in a large commit")
        if cause != "evict":
            return
        count(f"mixed: eviction by {policy}")
        count(f"mixed: eviction at the {'newest' if context.version == KNOWN else 'previous'} version")
        is_collection = isinstance(value, Collection)
        expires, is_copy = line.expires_at is not None, line.version in self._puts and value in self.copies
        if not may_evict(policy, is_lock=is_lock, is_collection=is_collection, expires=expires, is_copy=is_copy):
            self._run.fail(f"the policy {policy} evicted {line.key!r} at entry {context.index}")
        if isinstance(value, Collection):
            count(f"mixed: collection evicted by {policy}")
            # A decided large commit has already replaced an unsettled line, so its eviction loses no element.
            self.evicted.update(() if line.key in store.unsettled else value.read(0, value.count)[1])
