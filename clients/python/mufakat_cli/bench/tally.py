"""Counts the operations of a load and their latencies. The memory does not grow with the number of operations."""

from collections import Counter
from math import ceil, exp, inf, log, log1p

#: A percentile is at most this fraction too high. Latencies from 1 µs to an hour then need 11,000 buckets.
PRECISION = 0.002
LATENCY_SECONDS_MIN = 1e-6
#: Maximum number of distinct error messages. Further ones count as `OTHER_ERRORS`.
ERROR_KINDS_MAX = 20
OTHER_ERRORS = "other errors"

_BUCKET_WIDTH = log1p(PRECISION)


class Tally:
    """The operations that ended in one period."""

    def __init__(self) -> None:
        #: Length of the period.
        self.seconds = 0.0
        self.successes = 0
        #: The number of failed operations by error message.
        self.errors: Counter[str] = Counter()
        #: The longest operation, even if it failed.
        self.slowest_s = 0.0
        #: The number of successful operations by the logarithm of their latency.
        self._buckets: Counter[int] = Counter()

    @property
    def failures(self) -> int:
        return self.errors.total()

    @property
    def per_second(self) -> float:
        return self.successes / self.seconds if self.seconds else 0.0

    def add(self, latency_s: float, error: Exception | None = None) -> None:
        if latency_s > self.slowest_s:
            self.slowest_s = latency_s
        if error is None:
            self.successes += 1
            self._buckets[ceil(log(max(latency_s, LATENCY_SECONDS_MIN)) / _BUCKET_WIDTH)] += 1
        else:
            self._add_errors(str(error), 1)

    def extend(self, later: Tally) -> None:
        """Appends the next period."""
        self.seconds += later.seconds
        self.successes += later.successes
        self.slowest_s = max(self.slowest_s, later.slowest_s)
        self._buckets.update(later._buckets)
        for message, count in later.errors.items():
            self._add_errors(message, count)

    def percentile(self, fraction: float) -> float:
        """Returns a percentile of the successful operations in seconds, or infinity if none succeeded."""
        rank = min(self.successes - 1, int(fraction * self.successes))
        for bucket, count in sorted(self._buckets.items()):
            rank -= count
            if rank < 0:
                return min(exp(bucket * _BUCKET_WIDTH), self.slowest_s)
        return inf

    def commonest_error(self) -> str:
        """Returns the most frequent error message, or an empty string if nothing failed."""
        return max(self.errors, key=self.errors.__getitem__, default="")

    def _add_errors(self, message: str, count: int) -> None:
        has_room = message in self.errors or len(self.errors) < ERROR_KINDS_MAX
        self.errors[message if has_room else OTHER_ERRORS] += count
