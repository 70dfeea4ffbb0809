"""Finds the hold of a `with` block that is ending, if several blocks use the same lock object.

Usually the block ends in the task or thread that entered it. But a block in a generator may end anywhere: FastAPI
resumes a dependency in any thread of its pool, and Python closes an abandoned async generator in a new task. Such a
block is recognized by the generator's frame.
"""

from __future__ import annotations

import sys
from _thread import RLock
from asyncio import Task
from inspect import CO_ASYNC_GENERATOR, CO_GENERATOR
from types import FrameType
from typing import Any, Generic, NamedTuple, TypeVar

from .._owners import DELEGATING, Caller

Hold = TypeVar("Hold")
Owner = Caller | Task[Any] | None


class _Block(NamedTuple, Generic[Hold]):
    hold: Hold
    owner: Owner
    generator: FrameType | None


def generator_frame() -> FrameType | None:
    """Returns the frame of the `with` statement if it is in a generator. Call this from `__enter__` or `__exit__`."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code.co_name in DELEGATING:
        frame = frame.f_back
    return frame if frame is not None and frame.f_code.co_flags & (CO_GENERATOR | CO_ASYNC_GENERATOR) else None


def unknown_block(key: str) -> RuntimeError:
    return RuntimeError(
        f"Several blocks use the lock object of `{key}`, and this thread or task has entered none of them. Their "
        "holds are released when all have ended. Give each request its own `mk.lock(...).separate()`."
    )


class Blocks(Generic[Hold]):
    """The active blocks of one lock object. It is thread-safe."""

    def __init__(self) -> None:
        #: The blocks by the id of their generator's frame, or else of their owner. The innermost is last.
        self._blocks: dict[int, list[_Block[Hold]]] = {}
        self._count = 0
        #: Number of blocks that have ended without being identified.
        self._unknown = 0
        self._lock = RLock()

    def enter(self, hold: Hold, owner: Owner, generator: FrameType | None) -> None:
        with self._lock:
            self._blocks.setdefault(id(generator or owner), []).append(_Block(hold, owner, generator))
            self._count += 1

    def exit(self, owner: Owner, generator: FrameType | None) -> tuple[Hold | None, list[Hold]]:
        """Returns the hold of the ending block, or None if it is unknown. Also returns the holds of unidentified
        blocks, once no block is left that could still use them."""
        with self._lock:
            hold, place = None, self._find(owner, generator)
            if place is None:
                self._unknown += 1
            else:
                hold = self._blocks[place].pop().hold
                self._count -= 1
                if not self._blocks[place]:
                    del self._blocks[place]
            if self._unknown < self._count:
                return hold, []
            unused = [block.hold for blocks in self._blocks.values() for block in blocks]
            self._blocks, self._count, self._unknown = {}, 0, 0
            return hold, unused

    def _find(self, owner: Owner, generator: FrameType | None) -> int | None:
        for place in (id(generator), id(owner)):
            if place in self._blocks:
                return place
        if self._count == self._unknown + 1:
            return next(iter(self._blocks))
        owners = {place: blocks[-1].owner for place, blocks in self._blocks.items()}
        # A generator may have entered the block with an `ExitStack` that other code closes. Or its owner has ended,
        # as the task that sets up a test fixture does.
        found = [place for place, each in owners.items() if each is owner]
        found = found or [place for place, each in owners.items() if each is not None and each.done()]
        return found[0] if len(found) == 1 else None
