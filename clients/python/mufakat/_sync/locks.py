"""The lock API of `mufakat.sync`."""

import os
from collections.abc import Iterator
from contextlib import suppress
from types import TracebackType

import mufakat

from .._locking import exiting
from .._locking.blocks import Blocks, generator_frame
from .._locking.owners import current_caller
from .._runtime.threads import Portal
from ..errors import LockLost, Unavailable
from ..locks import LockHolder, lost_error


class Held:
    """A held lock; see `mufakat.Held`."""

    def __init__(self, portal: Portal, held: mufakat.Held) -> None:
        self.key: str = held.key
        self.token: int = held.token
        self.tokens: dict[str, int] = held.tokens
        self.owner: str = held.owner
        self._portal = portal
        self._held = held
        self._process = os.getpid()

    def __repr__(self) -> str:
        return repr(self._held)

    @property
    def lost(self) -> bool:
        """True if another owner may hold the lock."""
        return self._held.lost

    @property
    def expires_in(self) -> float:
        """Seconds for which the lock is held without another renewal, unless its release is forced."""
        return self._held.expires_in

    def ensure_held(self) -> None:
        """Checks that the lock is still held. Call it before a side effect that must not happen twice.

        Raises:
            LockLost: another owner may hold the lock.
        """
        self._held.ensure_held()

    def safe(self) -> bool:
        """Returns True if the lock is still held. A forced release may be noticed only at the next renewal."""
        return self._held.safe()

    def sleep_or_lost(self, seconds: float) -> bool:
        """Sleeps for `seconds`, or until the lock is lost. Returns True if the lock is lost."""
        try:
            return self._portal.run(self._held.sleep_or_lost(seconds))
        except Unavailable:
            # Another thread has closed the client.
            return True

    def release(self, *, done: bool = False) -> bool:
        """Releases the lock. Returns False if it was already lost. In a forked child, it releases nothing."""
        if self._process != os.getpid():
            return not self.lost
        try:
            return self._portal.run(self._held.release(done=done))
        except BaseException:
            # Ctrl-C may have cancelled the release. Repeat it in the background, or the lock is renewed forever.
            with suppress(Unavailable):
                self._portal.begin(self._held.release(done=done))
            raise


class Lock:
    """A lock for use in a `with`; see `mufakat.Lock`. Many threads can use the same object concurrently."""

    def __init__(self, portal: Portal, lock: mufakat.Lock) -> None:
        self.key: str = lock.key
        self._portal = portal
        self._lock = lock
        self._blocks: Blocks[Held] = Blocks(self.key)

    def acquire(self) -> Held:
        """Acquires the lock, and renews it until `Held.release` is called."""
        taken: list[mufakat.Held] = []
        is_wanted, caller = True, current_caller()

        async def take() -> None:
            taken.append(await self._lock._acquire_as(caller))
            if not is_wanted:
                await give_back()

        async def give_back() -> None:
            for held in taken:
                await held.release()

        try:
            self._portal.run(take())
            return Held(self._portal, taken[0])
        except BaseException:
            # The lock may have been granted just before a Ctrl-C. Release it, or it is renewed forever.
            is_wanted = False
            with suppress(Unavailable):
                self._portal.begin(give_back())
            raise

    def watch(self) -> Iterator[list[LockHolder]]:
        """Yields the current holders of the lock, and yields them again after each change."""
        return self._portal.each(self._lock.watch())

    def separate(self) -> Lock:
        """Returns a copy of this lock for one request. Any thread may enter it, and any other may exit it."""
        return Lock(self._portal, self._lock.separate())

    def lead(self) -> Leadership:
        """Returns a context manager for leader election. It waits for the lock without a time limit."""
        return Leadership(self._portal, self._lock.for_leading())

    def __enter__(self) -> Held:
        caller, generator = current_caller(), generator_frame()
        held = self.acquire()
        try:
            held._held._has_thread_block = True
            self._blocks.enter(held, caller, generator)
            return held
        except BaseException:
            # After a Ctrl-C here, Python does not call `__exit__`.
            held.release()
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        held, unused = self._blocks.exit(current_caller(), generator_frame())
        for each in unused:
            each.release()
        if held is None:
            return
        if not held.release(done=self._lock.period is not None and error is None) and error is None:
            raise lost_error(self.key)


class Leadership:
    """A context manager that waits until this process is the leader. `Held.safe` tells whether it still is."""

    def __init__(self, portal: Portal, lock: mufakat.Lock) -> None:
        self._lock = Lock(portal, lock)

    def __enter__(self) -> Held:
        try:
            held = self._lock.__enter__()
        except Unavailable:
            if exiting.has_begun():
                # This ends the thread without a traceback.
                raise SystemExit(exiting.EXIT_CODE) from None
            raise
        exiting.on_entered(held._held._recall)
        return held

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # `Unavailable` means that another thread has closed the client, which ends the leadership too.
        with suppress(LockLost, Unavailable):
            self._lock.__exit__(kind, error, trace)
