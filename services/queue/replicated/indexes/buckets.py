"""The arithmetic of delivery limits: token buckets. `limiter` applies them.

A bucket counts in integers, so that no rounding error can add up to an extra delivery.
"""

from typing import NamedTuple

from msgspec import Struct

#: One delivery, in the units of `Bucket.used`.
TOKEN = 10**12
#: The default burst is the deliveries of this time, and at least one.
BURST_MS = 100
#: Greater than any number of messages.
UNLIMITED = 1 << 62


class DeliveryLimit(NamedTuple):
    """The limits of a queue, or of one of its message groups. 0 means no limit, or the default burst."""

    concurrency: int
    per_second: float
    burst: int
    paused: bool

    @property
    def refill(self) -> int:
        """The units that return to the bucket in each millisecond."""
        return round(self.per_second * (TOKEN // 1000))

    @property
    def capacity(self) -> int:
        return self.burst * TOKEN or max(TOKEN, self.refill * BURST_MS)


class Bucket(Struct, frozen=True, order=True, gc=False):
    """The recent deliveries and the hold of a queue or message group. Snapshots store the fields in this order.

    A bucket does not store its limit. So a changed limit applies to all message groups without a visit to each.
    """

    #: The time at which the bucket is checked again.
    due_ms: int
    queue: str
    #: Empty for the queue itself.
    group: str
    #: The units that were missing from a full bucket at `used_ms`.
    used: int = 0
    used_ms: int = 0
    held_until_ms: int = 0
    #: True if a message waits for `due_ms`. Otherwise the bucket can be forgotten at that time.
    is_blocking: bool = False

    @property
    def is_waiting_for_rate(self) -> bool:
        """True for the bucket of a message group that is out of tokens while a message waits."""
        return self.is_blocking and self.group != "" and not self.held_until_ms

    def used_at(self, limit: DeliveryLimit, now_ms: int) -> int:
        if not limit.per_second:
            return 0
        return max(0, min(self.used, limit.capacity) - max(0, now_ms - self.used_ms) * limit.refill)

    def tokens(self, limit: DeliveryLimit, now_ms: int) -> int:
        """Returns the number of deliveries that the rate allows now."""
        return (limit.capacity - self.used_at(limit, now_ms)) // TOKEN if limit.per_second else UNLIMITED

    def next_token_ms(self, limit: DeliveryLimit) -> int:
        """Returns the time from which the rate allows a delivery."""
        return self._refilled_ms(limit, limit.capacity - TOKEN)

    def ends_ms(self, limit: DeliveryLimit) -> int:
        """Returns the time from which this bucket equals a new one."""
        return max(self.held_until_ms, self._refilled_ms(limit, 0))

    def _refilled_ms(self, limit: DeliveryLimit, used_max: int) -> int:
        excess = min(self.used, limit.capacity) - used_max if limit.per_second else 0
        # The negations round the division up.
        return self.used_ms - (-excess // limit.refill) if excess > 0 else 0
