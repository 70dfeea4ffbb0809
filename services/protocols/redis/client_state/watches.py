"""Implements the checks of `WATCH` for transactions.

When `EXEC` is applied, the state machine compares the version of each watched key. A missing key has version 0, even
if it was created and removed after `WATCH`. To detect such writes, this module observes each log entry that this
node applies between `WATCH` and `EXEC`. Other entries may be applied after `EXEC` arrives and before the
transaction's own entry. The state machine checks those entries itself, with a table of recently removed keys.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from mufakat_server.raft.events import RESTORED_TOPIC
from mufakat_server.services.base.replicated.replica import Replica
from mufakat_server.services.cache.replicated.line import Transition
from mufakat_server.services.cache.replicated.store import TRANSITION_TOPIC
from mufakat_server.services.cache.replicated.tables.removals import TRANSIENT_TOPIC


@dataclass(eq=False, slots=True)
class Watch:
    #: The version of each key when the client began to watch it; 0 if it did not exist.
    versions: dict[str, int] = field(default_factory=dict)
    #: True if a key that was missing at `WATCH` has been written since, or if the client has lost access to keys.
    is_dirty: bool = False
    #: The total length of the keys.
    size: int = 0


class Watches:
    def __init__(self, node: Replica) -> None:
        self._node = node
        self._by_missing_key: dict[str, set[Watch]] = {}
        #: Functions that unsubscribe from the node's events. Empty while no missing key is watched.
        self._unsubscribe: list[Callable[[], None]] = []

    def add(self, watch: Watch, key: str, version: int) -> None:
        watch.versions[key] = version
        watch.size += len(key)
        if version:
            return
        self._by_missing_key.setdefault(key, set()).add(watch)
        if not self._unsubscribe:
            self._unsubscribe = [
                self._node.subscribe(TRANSITION_TOPIC, self._on_transitions),
                self._node.subscribe(TRANSIENT_TOPIC, self._on_changed),
                self._node.subscribe(RESTORED_TOPIC, self._on_restored),
            ]

    def end(self, watch: Watch) -> None:
        for key, version in watch.versions.items():
            if not version:
                self._by_missing_key[key].remove(watch)
                if not self._by_missing_key[key]:
                    del self._by_missing_key[key]
        while self._unsubscribe and not self._by_missing_key:
            self._unsubscribe.pop()()

    def _on_transitions(self, transitions: Iterable[Transition]) -> None:
        for transition in transitions:
            if transition.key in self._by_missing_key and transition.version_after != transition.version_before:
                self._on_changed(transition.key)

    def _on_changed(self, key: str) -> None:
        for watch in self._by_missing_key.get(key, ()):
            watch.is_dirty = True

    def _on_restored(self, _: object) -> None:
        """Marks all watched missing keys as changed, because an installed snapshot hides the individual writes."""
        for key in self._by_missing_key:
            self._on_changed(key)
