"""Finds the hold of a `with` block that is ending, if several blocks use the same lock object.

Usually the block ends in the task or thread that entered it. But a block in a generator may end anywhere: FastAPI
resumes a dependency in any thread of its pool, and Python closes an abandoned async generator in a new task. Such a
block is recognized by the generator's frame.

If the ending block is unknown, any hold may still be in use. Its release then waits until all blocks have ended.
"""

import logging
import sys
from _thread import RLock
from asyncio import Task
from inspect import CO_ASYNC_GENERATOR, CO_GENERATOR
from types import FrameType
from typing import Any, NamedTuple

from .owners import DELEGATING, Caller

Owner = Caller | Task[Any] | None

logger: logging.Logger = logging.getLogger("mufakat")


class _Block[Hold](NamedTuple):
    hold: Hold
    owner: Owner
    generator: FrameType | None


def generator_frame() -> FrameType | None:
    """Returns the frame of the `with` statement if it is in a generator. Call this from `__enter__` or `__exit__`."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code.co_name in DELEGATING:
        frame = frame.f_back
    return frame if frame is not None and frame.f_code.co_flags & (CO_GENERATOR | CO_ASYNC_GENERATOR) else None


class Blocks[Hold]:
    """The active blocks of one lock object. It is thread-safe."""

    def __init__(self, key: str) -> None:
        self._key = key
        self._has_warned = False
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
        hold, unused = self._exit(owner, generator)
        if hold is None and not self._has_warned:
            self._has_warned = True
            logger.warning(
                "A block of the lock %r has ended in a thread or task that did not enter it. Its hold stays until "
                "the other blocks have ended. Give each request its own `mk.lock(...).separate()`.",
                self._key,
            )
        return hold, unused

    def _exit(self, owner: Owner, generator: FrameType | None) -> tuple[Hold | None, list[Hold]]:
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
        # The task that sets up a test fixture has ended by now. A task that is still running ends its own block.
        ended = [
            place
            for place, (*_, block) in self._blocks.items()
            if block.generator is None and isinstance(block.owner, Task) and block.owner.done()
        ]
        return ended[0] if len(ended) == 1 else None
