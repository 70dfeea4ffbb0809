"""Retains log entries for followers that are catching up, and throttles proposals until they have caught up.

After a snapshot, a follower needs every later entry. Under load, the leader could compact these entries during the
transfer, and the follower would need one snapshot after another. So the leader retains the entries up to a *budget*
of `catch_up_bytes_max`, and rejects proposals that would exceed it:

- At the start of a snapshot transfer, proposals may use only a quarter of the unused budget. This share grows to
  100 % as the transfer proceeds. Writers thus slow down from the start instead of stopping near the end.
- While the follower receives entries, the whole budget is available. When the budget is used up, new entries are
  accepted only as fast as the follower receives old ones.

The leader stops waiting for a follower that does not reply, or makes no progress for `catch_up_patience_ms`, so a
dead member cannot block the group. Throttling lasts at most `catch_up_slowing_ms` per catch-up. Otherwise a follower
with a slow disk or network could slow down the writers forever.
"""

from collections.abc import Iterator

from .progress import Progress, ProgressState
from .server import Server
from .types import Index


def needed_from(raft: Server) -> Index:
    """Leader: returns the first index to retain for followers that are catching up, or `last_index + 1`."""
    log, bytes_max = raft.log, raft.config.catch_up_bytes_max
    needed = log.last_index + 1
    for progress in _catching_up(raft):
        first = progress.needed_index
        if first < needed and log.counted_bytes(first - 1, log.last_index) <= bytes_max:
            needed = first
    return needed


def would_exceed_budget(raft: Server, size: int) -> bool:
    """Leader: returns True if `size` more bytes of log would exceed the budget of a follower that is catching up."""
    log, bytes_max = raft.log, raft.config.catch_up_bytes_max
    if 4 * (log.memory_bytes + size) <= bytes_max:
        # Fast path: only a lag above a quarter of the budget is throttled, and the whole log is not that large.
        return False
    for progress in _catching_up(raft):
        behind = log.counted_bytes(progress.needed_index - 1, log.last_index)
        # Skip a follower that lags by at most a quarter of the budget. Under load, every follower lags a little.
        if 4 * (behind + size) <= bytes_max or not behind:
            continue
        budget = bytes_max
        if progress.state is ProgressState.SNAPSHOT:
            remaining = bytes_max - progress.snapshot_behind_bytes
            budget -= int(remaining * (1 - progress.snapshot_fraction) * 3 / 4)
        if behind + size > budget and _may_slow_writers(raft, progress):
            return True
    return False


def _may_slow_writers(raft: Server, progress: Progress) -> bool:
    if progress.slows_until_ms is None:
        progress.slows_until_ms = raft.now_ms + raft.config.catch_up_slowing_ms
    return raft.now_ms < progress.slows_until_ms


def on_advanced(raft: Server, progress: Progress) -> None:
    """Leader: resets the time limit for throttling if the follower lags by at most a quarter of the budget."""
    log, match_index = raft.log, progress.match_index
    if match_index < log.compacted_index:
        return
    if 4 * log.counted_bytes(match_index, log.last_index) <= raft.config.catch_up_bytes_max:
        progress.slows_until_ms = None


def _catching_up(raft: Server) -> Iterator[Progress]:
    """Yields the progress of each peer that is catching up. Such a peer needs entries that are still in the log,
    and it has replied and advanced recently."""
    log, timeouts = raft.log, raft.timeouts
    for progress in raft.progress.values():
        if (
            log.compacted_index < progress.needed_index <= log.last_index
            and timeouts.awake_ms(progress.acked_sent_ms, raft.now_ms) <= timeouts.max_ms
            and timeouts.awake_ms(progress.advanced_ms, raft.now_ms) <= raft.config.catch_up_patience_ms
        ):
            yield progress
