"""Chooses the duration of the read leases that a leader grants: short if the members reply quickly, otherwise long.

A write waits for the lease of a dead node, so a short lease shortens each failover. But on a slow network or a busy
host, a short lease ends before its renewal arrives, and reads must then ask the leader.

Let H be the heartbeat interval, and let A be the age of a member's newest acknowledged message at a heartbeat. The
grant in that heartbeat lasts until the next one arrives if the duration is at least 2A + H. Normally, A is H.

The choice affects only speed. `raft.core.leases` keeps the leases safe while the duration changes.
"""

from collections import deque
from collections.abc import Container, Mapping

from .config import CoreConfig
from .progress import Progress
from .types import NodeId

#: Leases are long after this many late renewals within `CoreConfig.long_lease_hold_ms`. Each heartbeat is a renewal.
LATE_RENEWALS = 8


class LeaseDuration:
    """The state of one term of a leader."""

    def __init__(self, config: CoreConfig) -> None:
        self._config = config
        #: The duration that the leader wants. The group's configuration may allow less.
        self.wanted_ms = config.short_lease_ms or config.lease_ms
        #: The value of each member's `Progress.acked_sent_ms` at the previous heartbeat.
        self._acked_ms: dict[NodeId, int] = {}
        #: The times of the latest late renewals. A short lease may have ended before each of them.
        self._late_ms: deque[int] = deque(maxlen=LATE_RENEWALS)
        self._long_until_ms = 0

    def on_heartbeat(self, peers: Mapping[NodeId, Progress], now_ms: int, unleased: Container[NodeId] = ()) -> None:
        """Updates `wanted_ms`. Call this only if `CoreConfig.short_lease_ms` is set."""
        config, late = self._config, 0
        before, self._acked_ms = self._acked_ms, {}
        for peer, progress in peers.items():
            acked_ms = self._acked_ms[peer] = progress.acked_sent_ms
            # A silent member counts only when it replies again, because a long lease would not help a dead one.
            if before.get(peer, acked_ms) != acked_ms and peer not in unleased:
                late = max(late, self._late_renewals(now_ms - config.heartbeat_ms - before[peer]))
        if late:
            self._late_ms.extend([now_ms] * late)
            if len(self._late_ms) == LATE_RENEWALS and now_ms - self._late_ms[0] <= config.long_lease_hold_ms:
                self._long_until_ms = now_ms + config.long_lease_hold_ms
        self.wanted_ms = config.lease_ms if now_ms < self._long_until_ms else config.short_lease_ms

    def _late_renewals(self, age_ms: int) -> int:
        """Returns the number of renewals that a member has missed, if A was `age_ms` at the previous heartbeat. An
        outage that a long lease would not have covered either counts as one."""
        config = self._config
        if 2 * age_ms + config.heartbeat_ms <= config.short_lease_ms:
            return 0
        return max(1, age_ms // config.heartbeat_ms - 1) if age_ms < config.lease_ms else 1
