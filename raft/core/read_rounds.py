"""Tracks the leader's pending reads (ReadIndex). In a *round*, a quorum confirms that this node still leads."""

from collections import deque

from .types import Index, NodeId

#: The node that requested a read, and the id of the request (its *context*).
ReadRequest = tuple[NodeId, int]

#: Maximum number of concurrent rounds. Further reads wait and share the next round.
ROUNDS_MAX = 64
#: Two rounds may overlap only if their starts are at least this far apart. On a fast network a round takes less
#: time, so rounds do not overlap. Each round then serves all reads that arrived during the previous round.
ROUND_PAUSE_MS = 5


class ReadRounds:
    __slots__ = ("_begun_ms", "_rounds", "_waiting", "count")

    def __init__(self) -> None:
        self._waiting: list[ReadRequest] = []
        #: The rounds in progress as `(sequence, read index, requests)`, oldest first. A round is confirmed once a
        #: quorum has acknowledged its sequence number or a later one.
        self._rounds: deque[tuple[int, Index, list[ReadRequest]]] = deque()
        #: Start time of the latest round.
        self._begun_ms = 0
        #: Number of pending reads, both waiting and in a round.
        self.count = 0

    @property
    def due_ms(self) -> int | None:
        """When an overlapping round may start. None if no read is waiting, no round is running, or too many are."""
        if not self._waiting or not 0 < len(self._rounds) < ROUNDS_MAX:
            return None
        return self._begun_ms + ROUND_PAUSE_MS

    def may_start(self, now_ms: int) -> bool:
        if not self._rounds:
            return bool(self._waiting)
        due_ms = self.due_ms
        return due_ms is not None and now_ms >= due_ms

    def add(self, asker: NodeId, context: int) -> None:
        self._waiting.append((asker, context))
        self.count += 1

    def start(self, sequence: int, index: Index, now_ms: int) -> None:
        self._rounds.append((sequence, index, self._waiting))
        self._waiting, self._begun_ms = [], now_ms

    def take_confirmed(self, acked_sequence: int) -> list[tuple[Index, list[ReadRequest]]]:
        """Removes the rounds up to `acked_sequence`, and returns the read index and the requests of each."""
        confirmed = []
        while self._rounds and self._rounds[0][0] <= acked_sequence:
            _, index, requests = self._rounds.popleft()
            self.count -= len(requests)
            confirmed.append((index, requests))
        return confirmed

    def take_all(self) -> list[ReadRequest]:
        everything = [request for _, _, requests in self._rounds for request in requests] + self._waiting
        self._rounds.clear()
        self._waiting, self.count = [], 0
        return everything
