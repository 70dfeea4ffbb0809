"""Tracks this node's linearizable reads through the ReadIndex protocol (thesis 6.4).

    new ──ask──> requested with a context ──ReadState──> index known ──index applied──> completed

All new reads share one request, which is identified by a number, its *context*. If the request is rejected or the
leader is lost, its reads return to the state "new", because asking again is always safe. If the reply is late, the
node sends another request, but still accepts the reply to the first request. A reply is valid for all reads that
were waiting when its request was sent.

Contexts start at a random number, so that a reply from before a restart is never matched to a current request.
"""

from asyncio import Future
from collections.abc import Callable
from random import Random

from mufakat_server.common.randomness import SYSTEM_RANDOM

from ..core import founding
from ..core.raft import RaftCore
from ..core.ready import ReadState
from ..core.types import NO_NODE, Index
from ..errors import NoLeader, RaftError
from .deadlines import Extension, is_extended

#: A request without a reply is repeated after this time.
ASK_AGAIN_MS = 150

Read = tuple[Future[Index], int, Extension | None]


class ReadIndexClient:
    def __init__(self, clock_ms: Callable[[], int], random: Random = SYSTEM_RANDOM) -> None:
        self._clock_ms = clock_ms
        self._context = random.getrandbits(61)
        self._new: list[Read] = []
        #: The reads that wait for a reply, as `context of their first request -> (time of last request, reads)`.
        self._asked: dict[int, tuple[int, list[Read]]] = {}
        #: True if a request has had no reply for `ASK_AGAIN_MS`.
        self._is_overdue = False
        self._known: list[tuple[Index, list[Read]]] = []
        #: Number of pending reads, in all states.
        self.count = 0

    def __len__(self) -> int:
        return self.count

    def add(self, future: Future[Index], *, give_up_ms: int, extension: Extension | None = None) -> None:
        self.count += 1
        self._new.append((future, give_up_ms, extension))

    def ask(self, core: RaftCore, now_ms: int) -> None:
        """Sends one ReadIndex request for all new and overdue reads, if a leader is known."""
        if not (self._new or self._is_overdue) or core.state.leader == NO_NODE:
            return
        if not (core.admission.group_id or founding.has_group(core)):
            # This node may still join another group, in whose log the reply's index would mean nothing.
            return
        self._context += 1
        self._is_overdue = False
        if self._new:
            self._asked[self._context] = (now_ms, self._new)
            self._new = []
        core.read(self._context, now_ms)

    def ask_again(self) -> None:
        """Marks all requested reads as new. Called when the leader has changed or was lost."""
        for _, reads in self._asked.values():
            self._new.extend(reads)
        self._asked.clear()

    def on_read_state(self, state: ReadState) -> None:
        if not state.index:
            self._new.extend(self._asked.pop(state.context, (0, []))[1])
            return
        # A reply also answers all earlier requests. A context above the last one sent predates a restart: ignore it.
        while self._asked and (first := next(iter(self._asked))) <= state.context <= self._context:
            self._known.append((state.index, self._asked.pop(first)[1]))

    def serve(self, applied_index: Index) -> None:
        """Completes each read once its index has been applied at this node."""
        if not self._known:
            return
        waiting = []
        for index, reads in self._known:
            if index > applied_index:
                waiting.append((index, reads))
                continue
            self.count -= len(reads)
            for future, _, _ in reads:
                if not future.done():
                    future.set_result(index)
        self._known = waiting

    def expire(self, now_ms: int, why: Callable[[], RaftError | None]) -> None:
        """Fails the reads whose deadline has passed, and schedules a retry of unanswered requests. The reads fail
        with the error that `why` returns, or with NoLeader if it returns None."""
        for context in [c for c, (asked_ms, _) in self._asked.items() if now_ms - asked_ms > ASK_AGAIN_MS]:
            if kept := [read for read in self._asked[context][1] if not self._gave_up(read, now_ms, why)]:
                self._asked[context], self._is_overdue = (now_ms, kept), True
            else:
                del self._asked[context]
        self._new = [read for read in self._new if not self._gave_up(read, now_ms, why)]
        self._known = [
            (index, kept)
            for index, reads in self._known
            if (kept := [read for read in reads if not self._gave_up(read, now_ms, why)])
        ]

    def fail_all(self, error: Exception) -> None:
        self.ask_again()
        for future, _, _ in self._new + [read for _, reads in self._known for read in reads]:
            if not future.done():
                future.set_exception(error)
        self._new, self._known, self.count = [], [], 0

    def _gave_up(self, read: Read, now_ms: int, why: Callable[[], RaftError | None]) -> bool:
        future, give_up_ms, extension = read
        if not future.done() and (give_up_ms > now_ms or is_extended(extension, give_up_ms, now_ms)):
            return False
        if not future.done():
            future.set_exception(why() or NoLeader("no leader confirmed the read in time; try again shortly"))
        self.count -= 1
        return True
