"""Replicated state of the running and recently finished moves (transfers of messages between queues).

A queue is the source of at most one running move, which is its newest move. After a failover, the new leader
continues the running moves from this state alone.
"""

from collections.abc import Iterator
from typing import Any, Literal

from msgspec import Struct
from msgspec.structs import astuple

from mufakat_server.common.structures.sorted_set import SortedSet

from .commands import Move

#: Limits for remembered moves (1 KB each), per queue and in total. The oldest finished move is evicted first.
MOVES_PER_QUEUE_MAX = 10
MOVES_MAX = 10_000

MoveState = Literal["running", "completed", "cancelled", "failed"]
#: Why a move failed: a message has no original queue to return to, or the target queue is deleted or full.
FailureReason = Literal["no_source", "queue_gone", "queue_full"]


class MoveRecord(Struct, frozen=True):
    """The state of one move. Snapshots store the fields in this order, so add new fields at the end."""

    #: The command that started the move.
    said: Move
    id: int
    #: Number of messages to move: those that were ready at the start. It grows if the move has to take others, too.
    count: int
    moved: int = 0
    state: MoveState = "running"
    trouble: FailureReason | None = None
    #: True if a `MoveScope` decides when the move ends. In older log versions, it ends after `count` messages.
    has_scope: bool = False


class Moves:
    __slots__ = ("_by_id", "_ended", "_ids", "_last_id", "_running")

    def __init__(self) -> None:
        #: In ascending id order.
        self._by_id: dict[int, MoveRecord] = {}
        #: Move ids by source queue, oldest first.
        self._ids: dict[str, list[int]] = {}
        self._running: SortedSet[int] = SortedSet()
        self._ended: SortedSet[int] = SortedSet()
        self._last_id = 0

    def get(self, move_id: int) -> MoveRecord | None:
        return self._by_id.get(move_id)

    def of(self, queue: str) -> list[MoveRecord]:
        """Returns the moves from one queue, newest first."""
        return [self._by_id[each] for each in reversed(self._ids.get(queue, []))]

    def running(self) -> Iterator[MoveRecord]:
        """Iterates over the running moves. Do not change any move during the iteration."""
        return map(self._by_id.__getitem__, self._running)

    @property
    def is_full(self) -> bool:
        return len(self._running) >= MOVES_MAX

    def new_id(self) -> int:
        self._last_id += 1
        return self._last_id

    def put(self, move: MoveRecord) -> None:
        """Adds a new move, or replaces the running move with the same id."""
        if move.id in self._by_id:
            self._running.remove(move.id)
        else:
            ids = self._ids.setdefault(move.said.queue, [])
            ids.append(move.id)
            if len(ids) > MOVES_PER_QUEUE_MAX:
                self._forget(ids[0])
        self._by_id[move.id] = move
        (self._running if move.state == "running" else self._ended).add(move.id)
        if len(self._by_id) > MOVES_MAX:
            self._forget(next(iter(self._ended)))

    def _forget(self, move_id: int) -> None:
        self._ended.remove(move_id)
        queue = self._by_id.pop(move_id).said.queue
        self._ids[queue].remove(move_id)
        if not self._ids[queue]:
            del self._ids[queue]

    def records(self) -> Iterator[list[Any]]:
        """Returns the snapshot records of the current state: `["moves", last id]`, then `["move", ...]` per move."""
        return self._records(self._last_id, list(self._by_id.values())) if self._last_id else iter(())

    @staticmethod
    def _records(last_id: int, moves: list[MoveRecord]) -> Iterator[list[Any]]:
        yield ["moves", last_id]
        for each in moves:
            # Older releases must be able to read the moves of their log versions.
            said, *fields = astuple(each) if each.has_scope else astuple(each)[:-1]
            omitted = 0 if said.source or said.as_of else 2 if said.group else 3
            yield ["move", astuple(said)[: len(said.__struct_fields__) - omitted], *fields]

    def restore(self, record: list[Any]) -> None:
        match record:
            case ["moves", last_id]:
                self._last_id = last_id
            case ["move", said, *fields]:
                self.put(MoveRecord(Move(*said), *fields))
