"""The moves of the group: those that run, and the last of those that have ended.

The rule: a queue has one that runs at most, which is then its newest. What is known here is all that a new leader
needs to go on.
"""

from collections.abc import Iterator
from typing import Any, Literal

from msgspec import Struct
from msgspec.structs import astuple

from mufakat_server.common.sorted_set import SortedSet
from mufakat_server.services.queue.moves.commands import Move

#: Moves that are remembered of one queue, and of all: the oldest that have ended are forgotten. Each takes 1 KB.
MOVES_PER_QUEUE_MAX = 10
MOVES_MAX = 10_000

MoveState = Literal["running", "completed", "cancelled", "failed"]
#: Why the next message could not be moved: it never was a dead letter of another queue, or the queue where it should
#: go is gone or full.
Trouble = Literal["no_source", "queue_gone", "queue_full"]


class Moving(Struct, frozen=True):
    """One move; the order of the fields is in snapshots, new ones go to the end."""

    said: Move
    id: int
    #: Messages that were ready when it began. It ends after so many: what fails again would else go round for ever.
    count: int
    moved: int = 0
    state: MoveState = "running"
    trouble: Trouble | None = None


class Moves:
    """All of them, by id and by queue."""

    __slots__ = ("_by_id", "_ended", "_ids", "_last_id", "_running")

    def __init__(self) -> None:
        #: By rising id.
        self._by_id: dict[int, Moving] = {}
        #: Of each queue that has any, oldest first.
        self._ids: dict[str, list[int]] = {}
        self._running: SortedSet[int] = SortedSet()
        self._ended: SortedSet[int] = SortedSet()
        self._last_id = 0

    def get(self, move_id: int) -> Moving | None:
        return self._by_id.get(move_id)

    def of(self, queue: str) -> list[Moving]:
        """Those of one queue, newest first."""
        return [self._by_id[each] for each in reversed(self._ids.get(queue, []))]

    def running(self) -> Iterator[Moving]:
        """Nothing may be changed meanwhile."""
        return map(self._by_id.__getitem__, self._running)

    @property
    def are_too_many(self) -> bool:
        """Whether another one would have no place."""
        return len(self._running) >= MOVES_MAX

    def new_id(self) -> int:
        self._last_id += 1
        return self._last_id

    def put(self, move: Moving) -> None:
        """It takes the place of the one of its id, or comes as the newest."""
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
        """One that has ended."""
        self._ended.remove(move_id)
        queue = self._by_id.pop(move_id).said.queue
        self._ids[queue].remove(move_id)
        if not self._ids[queue]:
            del self._ids[queue]

    # Snapshots

    def records(self) -> Iterator[list[Any]]:
        """`["moves", last id]` and `["move", fields of Moving...]` for each, as they are at the time of the call. A
        group that never had one has no record."""
        return self._records(self._last_id, list(self._by_id.values())) if self._last_id else iter(())

    @staticmethod
    def _records(last_id: int, moves: list[Moving]) -> Iterator[list[Any]]:
        yield ["moves", last_id]
        for each in moves:
            said, *fields = astuple(each)
            yield ["move", astuple(said), *fields]

    def reinstate(self, record: list[Any]) -> None:
        """Take back what `records` gave."""
        match record:
            case ["moves", last_id]:
                self._last_id = last_id
            case ["move", said, *fields]:
                self.put(Moving(Move(*said), *fields))
