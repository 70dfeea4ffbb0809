"""Estimates the offset between this host's clock and a node's clock.

A node reads its clock between the request and the response, so each round trip gives a lower and an upper bound of
the offset. The fastest request and the fastest response give the tightest bounds.
"""

from math import inf


class ClockOffset:
    def __init__(self) -> None:
        self._least_s, self._most_s = -inf, inf
        #: The time by which this host's clock is ahead of the node's.
        self.seconds = 0.0

    def add(self, sent_s: float, node_s: float, received_s: float) -> None:
        """Adds a round trip. `node_s` is the time in the response. All times are Unix times."""
        least_s, most_s = sent_s - node_s, received_s - node_s
        # If the bounds contradict the earlier ones, a clock was set or has drifted.
        if least_s > self._most_s or most_s < self._least_s:
            self._least_s, self._most_s = -inf, inf
        self._least_s, self._most_s = max(least_s, self._least_s), min(most_s, self._most_s)
        self.seconds = (self._least_s + self._most_s) / 2
