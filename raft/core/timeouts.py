"""Adapts the election timeout to the delays that a node observes, and keeps its own pauses out of all silences.

A *delay* is a pause of this process, a late message from the leader, a late reply from a quorum, or a slow fsync.
The timeout is `MARGIN` times the third longest delay of the last 20 s, within the configured bounds. So one freeze or
a laptop's sleep changes nothing, but a busy host soon gets longer timeouts:

    delays of 3000 ms                      ->   600 to 800 ms, as configured
    delays of 3000, 400, 300 and 200 ms    ->   1200 to 1600 ms

These values decide only when a node suspects a failure. Safety never depends on them, and leases do not use them.
"""

from array import array
from collections import deque
from dataclasses import dataclass
from random import Random

from .config import CoreConfig

#: The ratio of the minimum election timeout to the observed delay. The next delay may be much longer than the last.
MARGIN = 4
#: A delay counts if it was reached this many times within `WINDOW_MS`.
REPEATS = 3
WINDOW_MS = 20_000
#: Number of stored pauses. Dropping the oldest is harmless: a very long silence then seems even longer.
PAUSES_MAX = 256


@dataclass(slots=True)
class _Delay:
    start_ms: int
    end_ms: int
    length_ms: int


class Timeouts:
    def __init__(self, config: CoreConfig) -> None:
        self._config = config
        #: The current range of the election timeout, and its ratio to the configured range.
        self.min_ms, self.max_ms = config.election_timeout_min_ms, config.election_timeout_max_ms
        self.factor = 1.0
        #: The upper bound of `max_ms`.
        self.limit_ms = max(self.max_ms, config.election_timeout_limit_ms)
        #: The observed delay that determines `factor`, or 0 on a quiet host.
        self.delay_ms = 0
        #: A delay up to this length has no effect, so a hot path need not report it.
        self.harmless_ms = self.min_ms // MARGIN
        #: While `delay_ms` is set: the time at which `update` must forget the oldest delay.
        self.update_due_ms = 0
        #: Set at each delay. `RaftCore.take_was_delayed` resets it.
        self.was_delayed = False
        self._delays: deque[_Delay] = deque()
        #: The start and end of the latest pauses, newest first. Objects would keep freed memory from returning.
        self._pauses = array("q")

    def draw_ms(self, random: Random) -> int:
        """Returns a random election timeout."""
        # Hot path: this runs for every message from the leader, and `randint` takes four times as long.
        return self.min_ms + int(random.random() * (self.max_ms - self.min_ms + 1))

    def awake_ms(self, since_ms: int, now_ms: int) -> int:
        """Returns the elapsed time without this process's pauses. A paused node cannot tell if a peer is silent."""
        elapsed_ms, times = now_ms - since_ms, iter(self._pauses)
        for start_ms in times:
            if (end_ms := next(times)) <= since_ms:
                break
            elapsed_ms -= end_ms - max(start_ms, since_ms)
        return elapsed_ms

    def on_pause(self, start_ms: int, now_ms: int) -> None:
        self._pauses = array("q", (start_ms, now_ms)) + self._pauses[: 2 * (PAUSES_MAX - 1)]
        self.on_delay(start_ms, now_ms)

    def on_delay(self, start_ms: int, now_ms: int) -> None:
        """Records that this node has waited since `start_ms`. A wait that continues may be reported again."""
        length_ms = now_ms - start_ms
        if not self.harmless_ms < length_ms <= self.limit_ms:
            return
        self.was_delayed = True
        if self._delays and start_ms < (last := self._delays[-1]).end_ms:
            # Overlapping delays count once, because one pause also delays all pending messages and disk writes.
            last.length_ms = max(last.length_ms, length_ms)
            if start_ms <= last.start_ms:
                last.end_ms = now_ms
        else:
            self._delays.append(_Delay(start_ms, now_ms, length_ms))
        self.update(now_ms)

    def update(self, now_ms: int) -> None:
        """Computes the timeouts from the delays of the last `WINDOW_MS`."""
        config, delays = self._config, self._delays
        while delays and delays[0].end_ms + WINDOW_MS <= now_ms:
            delays.popleft()
        self.delay_ms = 0
        if len(delays) >= REPEATS:
            self.delay_ms = sorted([delay.length_ms for delay in delays])[-REPEATS]
            self.update_due_ms = delays[0].end_ms + WINDOW_MS
        wanted = MARGIN * self.delay_ms / config.election_timeout_min_ms
        self.factor = min(max(1.0, wanted), self.limit_ms / config.election_timeout_max_ms)
        self.min_ms = round(self.factor * config.election_timeout_min_ms)
        self.max_ms = round(self.factor * config.election_timeout_max_ms)
