"""A simple reference model of the log. It lists the states that a data directory may have after a crash.

`Oracle` drives a `Storage` and records the acknowledged state. During a write, any prefix of its records may have
reached the disk. Recovering any other state means that the storage lost acknowledged data or invented data.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from zlib import crc32

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Entry, HardState, SnapshotMeta
from mufakat_server.raft.storage import DiskFull, Recovered, Storage


@dataclass(frozen=True, slots=True)
class State:
    hard_state: HardState = field(default_factory=HardState)
    snapshot: SnapshotMeta | None = None
    #: All log entries, including those that a local snapshot covers. Installing a leader's snapshot clears them.
    entries: tuple[Entry, ...] = ()

    @property
    def after_snapshot(self) -> tuple[Entry, ...]:
        base = self.snapshot.index if self.snapshot is not None else 0
        return tuple(entry for entry in self.entries if entry.index > base)

    def with_entry(self, entry: Entry) -> State:
        kept = tuple(other for other in self.entries if other.index < entry.index)
        return replace(self, entries=(*kept, entry))


def steps(state: State, batch: list[Persist]) -> list[State]:
    """Returns the state before the batch, followed by the state after each of its records."""
    found = [state]
    for persist in batch:
        if persist.hard_state is not None:
            found.append(replace(found[-1], hard_state=persist.hard_state))
        if persist.snapshot is not None:
            found.append(replace(found[-1], snapshot=persist.snapshot, entries=()))
        for entry in persist.entries:
            found.append(found[-1].with_entry(entry))
    return found


def snapshot_chunks(meta: SnapshotMeta) -> list[bytes]:
    """Returns test content for a snapshot. It is longer than a sector and contains the index and the term."""
    return [b"snapshot at %d@%d, chunk %d." % (meta.index, meta.term, number) * 25 for number in range(3)]


class Oracle:
    def __init__(self, storage: Storage, state: State = State()) -> None:
        self.storage = storage
        self.state = state
        #: The states that recovery may find if the power fails now.
        self.allowed: list[State] = [state]
        #: The number of `DiskFull` errors so far.
        self.full_count = 0

    @property
    def last_index(self) -> int:
        base = self.state.snapshot.index if self.state.snapshot is not None else 0
        return self.state.entries[-1].index if self.state.entries else base

    def write(self, *batch: Persist) -> None:
        self.allowed = steps(self.state, list(batch))
        self._insist(lambda: self.storage.write(batch))
        self._settle(self.allowed[-1])

    def snapshot(self, meta: SnapshotMeta) -> None:
        """Takes a local snapshot."""
        self._insist(lambda: self.storage.save_snapshot(meta, snapshot_chunks(meta)))
        self.allowed = [self.state, replace(self.state, snapshot=meta)]
        self._insist(lambda: self.storage.mark_snapshot(meta))
        self._settle(self.allowed[-1])

    def seal(self) -> None:
        self._insist(self.storage.seal)

    def compact(self, index: int) -> None:
        self.storage.compact(index)

    def receive(self, meta: SnapshotMeta, content: bytes, snapshot_id: str) -> None:
        """Receives a leader's snapshot file. The log does not change yet."""
        half = len(content) // 2
        for offset, data in ((0, content[:half]), (half, content[half:])):
            self._insist(partial(self.storage.receive_snapshot, snapshot_id, offset, data, crc32(data)))
        assert meta == self.storage.finish_snapshot(snapshot_id)

    def _insist(self, call: Callable[[], object]) -> None:
        """Retries the call while the disk is full."""
        while True:
            try:
                call()
                return
            except DiskFull:
                self.full_count += 1
                assert self.full_count < 100

    def _settle(self, state: State) -> None:
        self.state = state
        self.allowed = [state]


def check_recovered(storage: Storage, recovered: Recovered, allowed: list[State]) -> State:
    """Returns the allowed state that matches the recovered state. Fails if no state matches."""
    found = State(recovered.hard_state, recovered.snapshot, tuple(recovered.entries))
    matching = [state for state in allowed if replace(state, entries=state.after_snapshot) == found]
    assert matching, f"{_short(found)} is none of {[*map(_short, allowed)]}"
    loaded = storage.load_snapshot()
    assert (loaded is None) == (recovered.snapshot is None)
    if loaded is not None:
        meta, chunks = loaded
        assert meta == recovered.snapshot
        assert list(chunks) == snapshot_chunks(meta)
    return matching[-1]


def _short(state: State) -> str:
    places = " ".join(f"{entry.index}@{entry.term}" for entry in state.after_snapshot)
    return f"[{state.hard_state.term}{state.hard_state.vote} {state.snapshot and state.snapshot.index}: {places}]"
