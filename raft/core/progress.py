"""The leader's replication state and flow control for one peer, as in etcd (paper 5.3, 7).

PROBE      The last matching index is unknown. The leader sends one AppendEntries at a time.
REPLICATE  The logs match. The leader pipelines entries, within a window.
SNAPSHOT   The peer needs compacted entries. The leader is sending a snapshot and sends no entries.
"""

from collections import deque
from enum import Enum

from .types import Index

#: Number of send times stored per peer. Dropping the oldest is safe: the last contact can then only seem older.
SEND_TIMES_MAX = 256
#: The leader sends new commit indexes to a peer promptly if a client has waited on that peer within this time.
NOTIFY_MS = 1_000


class ProgressState(Enum):
    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Progress:
    """Replication state of one peer. Only this module changes `state`, the log indexes and the window.

    A *commit notice* is an empty AppendEntries that carries a new commit index. `raft.core.replication` sends it.
    """

    __slots__ = (
        "_inflight",
        "_send_times",
        "_stale_up_to",
        "acked_sent_ms",
        "acked_sequence",
        "advanced_ms",
        "applied_index",
        "assumed_index",
        "commit_notice_due_ms",
        "commit_sent",
        "commit_wanted",
        "inflight_bytes",
        "is_reverted",
        "loss_check_due_ms",
        "match_index",
        "matched_sequence",
        "next_index",
        "notify_until_ms",
        "probe_sent",
        "probes_without_entries",
        "published_index",
        "released_index",
        "slows_until_ms",
        "snapshot_behind_bytes",
        "snapshot_failed",
        "snapshot_fraction",
        "snapshot_index",
        "state",
    )

    def __init__(self, *, next_index: Index, now_ms: int, acked_sequence: int = 0) -> None:
        self.state = ProgressState.PROBE
        #: Highest index known to match and to be durable on the peer (paper: matchIndex).
        self.match_index: Index = 0
        #: The last sequence number that the leader had used when `match_index` advanced.
        self.matched_sequence = acked_sequence
        #: True if the peer has lost entries that it acknowledged. It then gets only heartbeats, and does not count.
        self.is_reverted = False
        #: Highest index that the peer may have. The lag metric uses it until `match_index` is known.
        self.assumed_index: Index = next_index - 1
        #: Next index to send (paper: nextIndex); always above `match_index`.
        self.next_index: Index = next_index
        #: PROBE: a probe is outstanding. The leader waits for a reply to it or to the next heartbeat.
        self.probe_sent = False
        #: PROBE: True if further probes must be empty, because the first probe's entries may still be in transit.
        self.probes_without_entries = False
        #: SNAPSHOT: last index of the snapshot that is being sent.
        self.snapshot_index: Index = 0
        #: SNAPSHOT: the fraction transferred (0 to 1), and the log bytes after the snapshot when the transfer began.
        self.snapshot_fraction = 0.0
        self.snapshot_behind_bytes = 0
        #: True if the last snapshot transfer failed and no chunk has arrived since.
        self.snapshot_failed = False
        #: Highest commit index sent to the peer.
        self.commit_sent: Index = 0
        #: Clients on the peer wait for the entries up to this index, so the peer is told at once when they commit.
        #: A new leader does not know what they wait for, so it starts with its whole log, including its no-op entry.
        self.commit_wanted: Index = next_index
        #: Until this time, the peer is told of other commits after a short delay. Later, it waits for a heartbeat.
        self.notify_until_ms = now_ms + NOTIFY_MS
        #: Time at which a delayed commit notice is due, or None.
        self.commit_notice_due_ms: int | None = None
        #: The values of `Leases.published_index` and `Leases.released_to` at the last message to the peer.
        self.published_index: Index = 0
        self.released_index: Index = 0
        #: The leader numbers its messages. These fields hold the highest sequence number that the peer acknowledged
        #: in this term, and the time when the leader *sent* that message.
        self.acked_sequence = acked_sequence
        self.acked_sent_ms = now_ms
        #: Time when the peer last acknowledged new entries or snapshot chunks, on the leader's clock.
        self.advanced_ms = now_ms
        #: The leader may throttle proposals until this time, so that this peer can catch up. None before throttling.
        self.slows_until_ms: int | None = None
        #: The applied index that the peer last reported.
        self.applied_index: Index = 0
        #: Earliest time of the next check for lost messages.
        self.loss_check_due_ms = now_ms
        self.inflight_bytes = 0
        self._inflight: deque[tuple[int, Index, int]] = deque()
        #: Last sequence number sent before the current state was entered. Rejections up to this number are stale.
        self._stale_up_to = acked_sequence
        self._send_times: deque[tuple[int, int]] = deque(maxlen=SEND_TIMES_MAX)

    @property
    def inflight_messages(self) -> int:
        return len(self._inflight)

    @property
    def needed_index(self) -> Index:
        """The first index that the peer is believed to lack."""
        if self.state is ProgressState.SNAPSHOT:
            return self.snapshot_index + 1
        return self.next_index if self.state is ProgressState.PROBE else self.match_index + 1

    def become_probe(self) -> None:
        """Starts probing for the last matching index, from `match_index`."""
        self.next_index = self.match_index + 1
        self._enter(ProgressState.PROBE)

    def become_snapshot(self, index: Index, behind_bytes: int = 0) -> None:
        self._enter(ProgressState.SNAPSHOT)
        self.snapshot_index = index
        self.snapshot_behind_bytes = behind_bytes

    def may_send_entries(self, *, messages_max: int, bytes_max: int) -> bool:
        if self.state is ProgressState.REPLICATE:
            return len(self._inflight) < messages_max and self.inflight_bytes < bytes_max
        return self.state is ProgressState.PROBE and not self.probe_sent

    def want_commit(self, index: Index, now_ms: int) -> None:
        """Records that clients on this peer wait for the commit of entries up to `index`."""
        self.commit_wanted = max(self.commit_wanted, index)
        self.notify_until_ms = now_ms + NOTIFY_MS

    def on_sent(self, sequence: int, now_ms: int) -> None:
        """Records a sent message. Its reply will prove that the peer still accepted this leader at `now_ms`."""
        self._send_times.append((sequence, now_ms))

    def on_entries_sent(self, sequence: int, last_index: Index, size: int) -> None:
        """Records that `size` bytes of entries up to `last_index` were sent. A probe may have no entries."""
        if last_index >= self.next_index:
            self._inflight.append((sequence, last_index, size))
            self.inflight_bytes += size
        if self.state is ProgressState.REPLICATE:
            self.next_index = last_index + 1
        else:
            self.probe_sent = True

    def on_ack(self, sequence: int) -> None:
        """Records a reply. Even a rejection proves that the peer accepted this leader after `sequence` was sent."""
        if sequence <= self.acked_sequence:
            return
        self.acked_sequence = sequence
        while self._send_times and self._send_times[0][0] <= sequence:
            self.acked_sent_ms = self._send_times.popleft()[1]

    def on_match(self, match_index: Index) -> bool:
        """Records that the logs match and are durable up to `match_index`. Returns True if the index advanced."""
        while self._inflight and self._inflight[0][1] <= match_index:
            self.inflight_bytes -= self._inflight.popleft()[2]
        news = match_index > self.match_index
        answers_probe = match_index >= self.next_index - 1
        if news:
            self.match_index = match_index
            self.next_index = max(self.next_index, match_index + 1)
        if self.state is ProgressState.PROBE and answers_probe:
            self._become_replicate()
        elif self.state is ProgressState.SNAPSHOT and self.match_index >= self.snapshot_index:
            self.become_probe()
        return news

    def maybe_mark_reverted(self, sequence: int, rejected_index: Index, meet_index: Index) -> bool:
        """Returns True if this rejection proves that the peer has lost an entry that it acknowledged. The request
        must have been sent after that acknowledgement arrived. Otherwise the rejection may only be late."""
        if sequence <= self.matched_sequence or not 0 < rejected_index <= self.match_index:
            return False
        self.match_index, self.assumed_index, self.is_reverted = 0, meet_index, True
        self.suspend()
        return True

    def suspend(self) -> None:
        """Stops sending entries to a peer whose replies do not count. A new binding replaces this object."""
        self._enter(ProgressState.PROBE)
        self.probe_sent = True

    def on_rejection(self, sequence: int, rejected_index: Index, meet_index: Index) -> bool:
        """Handles a failed consistency check. `meet_index` is the best guess for the last matching index. Returns
        False for a stale rejection, which must not rewind `next_index` (openraft fbbf37b1, CCF#3723)."""
        if sequence <= self._stale_up_to or rejected_index <= self.match_index:
            return False
        self.assumed_index = min(self.assumed_index, meet_index)
        if self.state is ProgressState.REPLICATE:
            self.become_probe()
            return True
        if self.state is not ProgressState.PROBE or self.next_index - 1 != rejected_index:
            return False
        self.next_index = max(min(rejected_index, meet_index + 1), self.match_index + 1)
        self._enter(ProgressState.PROBE)
        return True

    def on_lost(self) -> None:
        """Assumes that the messages in flight are lost. They are sent again when the peer next replies."""
        if self.state is ProgressState.REPLICATE and self._inflight:
            self.become_probe()
        else:
            self._forget_inflight()

    def on_snapshot_advanced(self, fraction: float, now_ms: int) -> None:
        """Records the fraction of the snapshot that the peer has received."""
        if self.state is ProgressState.SNAPSHOT:
            self.snapshot_fraction, self.snapshot_failed = fraction, False
            self.advanced_ms = now_ms

    def on_snapshot_failed(self) -> None:
        self.snapshot_failed = True
        if self.state is ProgressState.SNAPSHOT:
            self.become_probe()

    def on_snapshot_delivered(self) -> None:
        """Records that the peer has the whole snapshot. The peer's confirmation may be lost, so the leader does not
        wait for it. After the next heartbeat reply, the leader probes the entries that follow the snapshot."""
        if self.state is ProgressState.SNAPSHOT:
            self.next_index = self.snapshot_index + 1
            self._enter(ProgressState.PROBE)
            self.probe_sent = True

    def take_loss_check(self, now_ms: int, pause_ms: int) -> bool:
        """Returns True if the leader may check for lost messages now, at most once per `pause_ms`. Without the pause,
        a check could send a message, the reply to it could trigger the next check, and so on forever."""
        if now_ms < self.loss_check_due_ms:
            return False
        self.loss_check_due_ms = now_ms + pause_ms
        return True

    def resume_probe(self) -> None:
        """Allows another probe after a heartbeat reply, because the outstanding probe may have been lost."""
        self.probes_without_entries = self.probes_without_entries or self.probe_sent
        self.probe_sent = False

    def _become_replicate(self) -> None:
        """Starts pipelining. The probe's entries may still be in flight, so `next_index` moves past them."""
        self.state = ProgressState.REPLICATE
        self.probe_sent = self.probes_without_entries = False
        if self._inflight:
            self.next_index = self._inflight[-1][1] + 1

    def _enter(self, state: ProgressState) -> None:
        self.state = state
        # Find the last sequence number sent. `_send_times` holds only the unacknowledged messages.
        self._stale_up_to = self._send_times[-1][0] if self._send_times else self.acked_sequence
        self.probe_sent = self.probes_without_entries = False
        self.snapshot_index = 0
        self.snapshot_fraction = 0.0
        # Cancel the commit notice. It is sent only in REPLICATE; in other states its timer would fire endlessly.
        self.commit_notice_due_ms = None
        self._forget_inflight()

    def _forget_inflight(self) -> None:
        self.inflight_bytes = 0
        self._inflight.clear()
