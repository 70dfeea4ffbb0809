"""Exponential backoff for retries."""

from dataclasses import dataclass
from random import uniform


@dataclass(frozen=True, slots=True, kw_only=True)
class Backoff:
    """Exponential backoff: the delay starts at `first` seconds and grows by `factor` up to `longest` seconds.

    Pass it as `retry` to `Queue.worker` or `Client.queue`. All its arguments are keywords.

    Attributes:
        jitter: each delay varies randomly by up to this fraction, so that retries are spread out.
        max_attempts: the total number of attempts, or None. The queue's `max_deliveries` applies too.
    """

    first: float = 1.0
    factor: float = 2.0
    longest: float = 300.0
    jitter: float = 0.2
    max_attempts: int | None = None

    def delay(self, attempt: int) -> float:
        """Returns the seconds to wait after this attempt. The first attempt is number 1."""
        # Limit the exponent to avoid an overflow.
        seconds = min(self.first * self.factor ** min(attempt - 1, 64), self.longest)
        return seconds * uniform(1 - self.jitter, 1 + self.jitter)

    def is_last(self, attempt: int) -> bool:
        """Returns True if no further attempt is allowed."""
        return self.max_attempts is not None and attempt >= self.max_attempts


#: Backoff between the attempts of one call.
BETWEEN_CALLS = Backoff(first=0.05, factor=2.0, longest=0.5, jitter=0.5)
