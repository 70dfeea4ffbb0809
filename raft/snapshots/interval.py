"""Computes how much log a node collects between two snapshots.

Each snapshot rewrites the whole state. With a fixed interval, a node with a large state would spend most of its disk
writes and CPU time on snapshots. So the interval grows with the size of the last snapshot file. Payload files do not
count, because a snapshot does not rewrite them. A node that is short of memory or disk space shortens the interval.
"""

from typing import NamedTuple

from ..config import NodeConfig

#: The log may reach this percentage of the snapshot's size. Snapshots then write 1.7 bytes for each byte of log. A
#: higher percentage would cost memory and replay time, because the log since the last snapshot is held in memory.
LOG_PERCENT = 60
#: The limit on entries allows that much log in entries of this size. It bounds the memory of smaller entries, which
#: is mostly overhead.
ENTRY_BYTES = 512
#: Applying entries is measured in *work units* (about 10 us each). A snapshot costs one for this many bytes.
BYTES_PER_WORK = 128
#: A shortened interval has at least this many bytes, and the snapshot's size divided by this number. A shorter one
#: would save little space, and cost many snapshots.
SHORT_BYTES_MIN, SHORT_DIVISOR = 1 << 20, 16
#: The leader then keeps this many intervals for a follower, but at least enough bytes for several large entries.
CATCH_UP_INTERVALS, CATCH_UP_BYTES_MIN = 4, 16 << 20


class Interval(NamedTuple):
    """A snapshot is due when the log since the last snapshot reaches one of the first three limits."""

    entries: int
    bytes: int
    work: int
    #: The log that a leader keeps for a follower that is receiving a snapshot. When the transfer starts, the log
    #: after the snapshot may be `bytes` long. Twice that leaves room for new writes.
    catch_up_bytes_max: int
    #: The log that stays after a snapshot, for followers that lag.
    retain_bytes_max: int
    is_shortened: bool = False

    def within(self, bytes_max: int, snapshot_bytes: int) -> Interval:
        """Returns this interval, or a shorter one if it exceeds `bytes_max`."""
        size = max(bytes_max, SHORT_BYTES_MIN, snapshot_bytes // SHORT_DIVISOR)
        if size >= self.bytes:
            return self
        return Interval(
            entries=min(self.entries, size // ENTRY_BYTES),
            bytes=size,
            work=self.work,
            catch_up_bytes_max=min(self.catch_up_bytes_max, max(CATCH_UP_INTERVALS * size, CATCH_UP_BYTES_MIN)),
            retain_bytes_max=min(self.retain_bytes_max, size // 2),
            is_shortened=True,
        )


def interval_after(snapshot_bytes: int, config: NodeConfig) -> Interval:
    """Returns the interval that follows a snapshot of this size."""
    log_bytes = snapshot_bytes * LOG_PERCENT // 100
    grown_entries = log_bytes // ENTRY_BYTES if config.snapshot_entries_grow else 0
    grown_bytes = log_bytes if config.snapshot_bytes_grow else 0
    return Interval(
        entries=max(config.snapshot_entries, grown_entries),
        bytes=max(config.snapshot_bytes, grown_bytes),
        work=max(config.snapshot_work, snapshot_bytes // BYTES_PER_WORK),
        catch_up_bytes_max=max(config.core.catch_up_bytes_max, 2 * grown_bytes),
        retain_bytes_max=config.snapshot_retain_bytes_max,
    )
