"""Clocks of simulated computers. A clock can drift, stop, jump or be suspended.

"True time" is the time of the simulation, in microseconds since its start. As on Linux, a computer has two clocks.
The event loop uses the monotonic clock, which stops during suspend. Leases use the boottime clock, which includes
suspend (`common.clock`).
"""

#: Initial value of the clocks. It is not 0, so that no timestamp can be mistaken for "never".
BEGINNING_US = 1_000_000_000


class ComputerClock:
    __slots__ = ("_local_us", "_rate_permille", "_suspended_us", "_true_us")

    def __init__(self, rate_permille: int = 1000, offset_us: int = 0) -> None:
        #: At its last adjustment, the monotonic clock showed `_local_us`, and the true time was `_true_us`.
        self._local_us = BEGINNING_US + offset_us
        self._true_us = 0
        self._rate_permille = rate_permille
        self._suspended_us = 0

    def monotonic_us(self, true_us: int) -> int:
        return self._local_us + (true_us - self._true_us) * self._rate_permille // 1000

    def boottime_us(self, true_us: int) -> int:
        return self.monotonic_us(true_us) + self._suspended_us

    def true_us_at(self, monotonic_us: int) -> int | None:
        """Returns the true time at which the monotonic clock shows `monotonic_us`, or None if it never will."""
        ahead_us = monotonic_us - self._local_us
        if ahead_us <= 0:
            return self._true_us
        if not self._rate_permille:
            return None
        return self._true_us - (-ahead_us * 1000 // self._rate_permille)

    def set_rate(self, true_us: int, rate_permille: int) -> None:
        """Sets the speed of the clock: 1000 is accurate, and 0 stops it."""
        self._local_us, self._true_us = self.monotonic_us(true_us), true_us
        self._rate_permille = rate_permille

    def jump(self, true_us: int, by_us: int) -> None:
        """Moves both clocks forward, as when a virtual machine is migrated or resumed."""
        self._local_us, self._true_us = self.monotonic_us(true_us) + by_us, true_us

    def suspend(self, by_us: int) -> None:
        """Adds the duration of a suspend to the boottime clock. The monotonic clock does not change."""
        self._suspended_us += by_us
