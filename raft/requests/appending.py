"""Lets a service append directly to the log of its leader."""

from collections.abc import Callable

from ..core.raft import RaftCore
from ..core.types import NOT_OPEN, EntryKind, Index, NodeId, Term
from .proposals import Proposals


class Appender:
    """Implements `raft.capabilities.LeaderLog`. It uses the time of the last turn, because only a turn notices a
    pause."""

    def __init__(self, core: RaftCore, proposals: Proposals, wake: Callable[[], None], timeout_ms: int) -> None:
        self._core, self._proposals, self._wake = core, proposals, wake
        # A held command must be rejected before its node gives up on it, which would leave its outcome unknown.
        self._hold_ms_max = timeout_ms * 2 // 3

    def last_index(self) -> Index:
        return self._core.log.last_index

    def command_at(self, index: Index) -> bytes | None:
        entry = self._core.log.entry(index)
        return entry.data if entry.kind == EntryKind.COMMAND else None

    def last_time_ms(self) -> int:
        return self._core.log.last_time_ms

    def next_time_ms(self) -> int:
        return self._core.cluster_time_ms(self._core.now_ms)

    def period(self) -> tuple[Term, int]:
        return self._core.state.term, self._core.cluster_time.since_ms

    def is_open(self) -> bool:
        return self._core.opening_index != NOT_OPEN and not self._core.transfer.to

    def has_applied_opening(self) -> bool:
        return self._core.applied_index >= self._core.opening_index

    def append_and_open(self, command: bytes | None) -> None:
        if self._core.opening_index == NOT_OPEN:
            self._core.open_term(command)
        elif command is not None:
            self._core.propose([command], self._core.now_ms)
        self._wake()

    def append(self, command: bytes, asker: NodeId) -> Index:
        return self._core.propose([command], self._core.now_ms, asker)

    def advance_time(self) -> None:
        self._core.propose_advance(self._core.now_ms)
        self._wake()

    def announce_commit(self) -> None:
        self._core.announce_commit()

    def set_gate(self, must_wait: Callable[[bytes], bool] | None) -> None:
        self._proposals.gate = must_wait

    def is_review_due(self) -> bool:
        held = self._proposals.held
        return bool(held) and self._core.now_ms - held[0][0] >= self._hold_ms_max

    def review_held(self) -> None:
        self._proposals.review_held(self._core.now_ms, self._hold_ms_max)
