"""Limits the memory that large requests use together."""

import asyncio

from .shielding import shield


class ByteBudget:
    """A semaphore that counts bytes and serves its waiters in order.

    A size above `bytes_max` is admitted when nothing else is in use. Do not wait while you hold a part of the
    budget, because two such callers could wait for each other.
    """

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.used = 0
        #: The size that each waiter needs, oldest first.
        self._waiters: dict[asyncio.Future[None], int] = {}

    def try_take(self, size: int) -> bool:
        """Takes `size` bytes if that needs no wait."""
        if self._waiters or not self._fits(size):
            return False
        self.used += size
        return True

    async def take(self, size: int) -> None:
        """Waits for `size` bytes. A cancelled call takes nothing."""
        if self.try_take(size):
            return
        admitted = asyncio.get_running_loop().create_future()
        self._waiters[admitted] = size
        try:
            await shield(admitted)
        except asyncio.CancelledError:
            self._waiters.pop(admitted, None)
            self.release(size if admitted.done() else 0)
            raise

    def release(self, size: int) -> None:
        self.used -= size
        while self._waiters:
            oldest = next(iter(self._waiters))
            if not self._fits(self._waiters[oldest]):
                return
            self.used += self._waiters.pop(oldest)
            oldest.set_result(None)

    def _fits(self, size: int) -> bool:
        return not self.used or self.used + size <= self.bytes_max
