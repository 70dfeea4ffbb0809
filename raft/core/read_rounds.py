"""The reads that wait for a leader's round, and the rounds under way. `raft.core.reads` says what a round proves."""

from collections import deque

from mufakat_server.raft.core.types import Index, NodeId

#: Who asked, and under which context.
Question = tuple[NodeId, int]

#: Rounds that may be under way at once. What comes beyond that shares the next one.
ROUNDS_MAX = 64
#: While others are under way, a round begins so long after the last one at the earliest. Between nodes that are near
#: each other a round takes less, and each serves all reads that came during the one before.
ROUND_PAUSE_MS = 5


class ReadRounds:
    """Leader: reads waiting for a round, and the rounds under way."""

    __slots__ = ("_begun_ms", "_rounds", "_waiting", "count")

    def __init__(self) -> None:
        self._waiting: list[Question] = []
        #: (sequence, index, questions), the oldest first. A round is confirmed once a quorum has answered this
        #: sequence or a later one.
        self._rounds: deque[tuple[int, Index, list[Question]]] = deque()
        #: When the newest round began.
        self._begun_ms = 0
        #: Questions without an answer, wherever they stand.
        self.count = 0

    @property
    def due_ms(self) -> int | None:
        """When a round may begin beside those under way; None if nobody waits for that, or one of them has to end
        first."""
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

    def take_confirmed(self, acked_sequence: int) -> list[tuple[Index, list[Question]]]:
        """The index and the questions of each round that a quorum has confirmed by answers up to `acked_sequence`."""
        confirmed = []
        while self._rounds and self._rounds[0][0] <= acked_sequence:
            _, index, questions = self._rounds.popleft()
            self.count -= len(questions)
            confirmed.append((index, questions))
        return confirmed

    def take_all(self) -> list[Question]:
        everything = [question for _, _, questions in self._rounds for question in questions] + self._waiting
        self._rounds.clear()
        self._waiting, self.count = [], 0
        return everything
