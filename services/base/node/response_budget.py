"""Limits the memory that a node holds for responses which its clients have not read yet, through all protocols.

A large response needs a `Hold` on the budget, from before it is produced until it is written. The largest hold does
not count, so one response of any size always fits. These rules keep the budget available to clients that read:

- A *source* is a queue, or otherwise a group. A source that already holds bytes leaves a part of the budget to the
  others, and the source that holds least is served first.
- The oldest and the newest waiter take turns. So a request need not wait for a crowd of stalled clients before it.
- While others wait, a client that has stopped reading is disconnected. A slow client can look the same for many
  seconds, so the oldest holders are spared. Only the timeouts of their protocols apply to them.
- A *pinned* client is never disconnected here, because it would lose data, such as a popped message. So these clients
  together get only a part of the budget.
"""

import asyncio
from collections import Counter
from collections.abc import Callable

from mufakat_server.common.net.keepalive import unacknowledged_bytes
from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.common.telemetry.metrics import Metrics

#: The name of the limit in errors and in the manual.
LIMIT_NAME = "node_response_bytes_max"
#: The budget is the node's memory limit divided by `MEMORY_DIVISOR`, which is at most half of the guard's margin
#: (`space.memory`). It is never above `BYTES_MAX`.
BYTES_MAX, MEMORY_DIVISOR = 512 << 20, 8
#: A response up to this size needs no hold. A socket's send buffer usually takes it at once.
SMALL_BYTES_MAX = 64 << 10
#: The same on a connection whose buffer is full, where thousands of small responses could add up.
SHORT_BYTES_MAX = 1 << 10
#: A source that holds bytes may fill the budget up to this share.
BUSY_SHARE = 3 / 4
#: The share of all pinned clients: for a source that holds bytes, and for any other.
PINNED_BUSY_SHARE, PINNED_SHARE = 3 / 8, 1 / 2
#: The share of the holders that are not disconnected. The pinned ones count first.
SPARED_SHARE = 1 / 4
#: A response above this share is *huge*. One slow client can keep it waiting, so smaller responses may pass it.
HUGE_SHARE = 1 / 4
#: A client has stopped reading after this many checks without progress. A pause of the node counts as one check.
CHECK_SECONDS, STALLED_CHECKS = 0.1, 4

log = SparseLog(get_logger("services.responses"))


class Reader:
    """A client's connection, as the budget sees it. `transport` is None if there is no connection."""

    __slots__ = ("is_dropped", "is_pinned", "transport", "written_bytes")

    def __init__(self, transport: asyncio.Transport | None) -> None:
        self.transport = transport
        #: The protocol adds the bytes that it gives to the transport.
        self.written_bytes = 0
        self.is_pinned = False
        #: True if the budget has disconnected the client, which discards the transport's buffer.
        self.is_dropped = False

    def position(self) -> int | None:
        """Returns a number that grows while the client reads. Returns None if no output waits for the client."""
        if self.transport is None or self.is_dropped or not (buffered := self.transport.get_write_buffer_size()):
            return None
        # The kernel takes new output only after a third of its buffer has drained. On a slow link, the transport's
        # own buffer therefore shows no progress for seconds.
        return self.written_bytes - buffered - unacknowledged_bytes(self.transport.get_extra_info("socket"))


class Hold:
    """The bytes of one response, or of one connection's buffer. The owner must end with `resize(0)`."""

    __slots__ = ("_budget", "reader", "size", "source")

    def __init__(self, budget: ResponseBudget, reader: Reader, source: str = "") -> None:
        self._budget = budget
        self.reader = reader
        #: A new source applies from the next change of the size.
        self.source = source
        self.size = 0

    def resize(self, size: int) -> None:
        """Sets the size, even above the budget. Use it to shrink, and for a response that exists and cannot wait."""
        if size or self.size:
            self._budget.record(self, size)

    def try_resize(self, size: int) -> bool:
        """Sets the size if that needs no wait."""
        if size > self.size and not self._budget.may_grow(self, size):
            return False
        self.resize(size)
        return True

    async def wait(self, size: int) -> None:
        """Waits for `size` bytes. Releases the hold first, because two holders could wait for each other."""
        self.resize(0)
        await self._budget.wait(self, size)


#: The source and whether the client is pinned. The rules treat all holds of one kind alike.
_Kind = tuple[str, bool]
#: The waiters of one kind, and whether they are huge.
_Line = tuple[_Kind, bool]


class ResponseBudget:
    """The budget of one node. `memory_limit_bytes` returns the node's memory limit, or 0 if it has none."""

    def __init__(self, memory_limit_bytes: Callable[[], int], metrics: Metrics) -> None:
        self._memory_limit_bytes = memory_limit_bytes
        self.used = 0
        #: True if a further large response may have to wait.
        self.is_scarce = False
        #: The holds that have bytes, oldest first, with the kind under which they are counted.
        self._holds: dict[Hold, _Kind] = {}
        self._by_source = Counter[str]()
        self._pinned_bytes = 0
        #: The waiting holds of each line, oldest first, with the size that they need.
        self._waiting: dict[_Line, dict[Hold, tuple[int, asyncio.Future[None]]]] = {}
        self._is_turn_of_newest = False
        #: The position of each holder at the last check, and the number of checks since it has grown.
        self._progress: dict[Reader, tuple[int, int]] = {}
        self._next_check: asyncio.TimerHandle | None = None
        self._disconnects = metrics.mufakat_response_disconnects_total.labels()
        metrics.mufakat_response_bytes.watch(lambda: [((), self.used)])
        metrics.mufakat_response_limit_bytes.watch(lambda: [((), self.bytes_max)])
        metrics.mufakat_responses_waiting.watch(lambda: [((), self.waiting)])

    @property
    def bytes_max(self) -> int:
        return min(self._memory_limit_bytes() // MEMORY_DIVISOR or BYTES_MAX, BYTES_MAX)

    @property
    def waiting(self) -> int:
        return sum(map(len, self._waiting.values()))

    def record(self, hold: Hold, size: int) -> None:
        self._count(hold, size)
        self._serve()

    def may_grow(self, hold: Hold, size: int) -> bool:
        """Returns True if the new size fits, and overtakes no waiter that should be served first."""
        held = self._by_source[hold.source] - hold.size
        if (first := self._next_waiter()) is not None and self._by_source[first[0].source] <= held:
            return False
        return self._fits_pinned(hold, size) and self._fits(hold, size)

    async def wait(self, hold: Hold, size: int) -> None:
        key = (hold.source, hold.reader.is_pinned), size > self.bytes_max * HUGE_SHARE
        admitted = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(key, {})[hold] = size, admitted
        try:
            self._serve()
            await admitted
        except asyncio.CancelledError:
            self._stop_waiting(key, hold)
            self.record(hold, 0)
            raise

    def _stop_waiting(self, key: _Line, hold: Hold) -> None:
        if key in self._waiting:
            self._waiting[key].pop(hold, None)
            if not self._waiting[key]:
                del self._waiting[key]

    def _count(self, hold: Hold, size: int) -> None:
        if hold.size:
            self._add(self._holds[hold], -hold.size)
        hold.size = size
        if size:
            self._holds[hold] = hold.source, hold.reader.is_pinned
            self._add(self._holds[hold], size)
        else:
            self._holds.pop(hold, None)

    def _add(self, kind: _Kind, size: int) -> None:
        source, is_pinned = kind
        self.used += size
        self._pinned_bytes += size if is_pinned else 0
        self._by_source[source] += size
        if not self._by_source[source]:
            del self._by_source[source]

    def _fits(self, hold: Hold, size: int) -> bool:
        limit = self.bytes_max * (BUSY_SHARE if self._by_source[hold.source] > hold.size else 1)
        # Pinned responses that could not wait may exceed their share. That must not block the others.
        others = self.used - hold.size - max(0, self._pinned_bytes - self.bytes_max * PINNED_SHARE)
        # The search for the largest hold is needed only near the limit.
        return others <= limit or others + size - max(each.size for each in self._holds) <= limit

    def _fits_pinned(self, hold: Hold, size: int) -> bool:
        if not hold.reader.is_pinned:
            return True
        limit = self.bytes_max * (PINNED_BUSY_SHARE if self._by_source[hold.source] > hold.size else PINNED_SHARE)
        return self._pinned_bytes <= hold.size or self._pinned_bytes - hold.size + size <= limit

    def _next_waiter(self) -> tuple[Hold, _Line] | None:
        """Skips the pinned waiters while their share is full, and the huge ones that do not fit. Both can last
        long."""
        found = []
        for key, line in self._waiting.items():
            hold = next(reversed(line) if self._is_turn_of_newest else iter(line))
            size, is_huge = line[hold][0], key[1]
            if self._fits_pinned(hold, size) and (not is_huge or self._fits(hold, size)):
                found.append((hold, key))
        ordered = reversed(found) if self._is_turn_of_newest else found
        return min(ordered, key=lambda each: self._by_source[each[0].source], default=None)

    def _serve(self) -> None:
        """Admits the waiters that fit. Watches the holders if others still wait."""
        while self._waiting and (first := self._next_waiter()) is not None:
            hold, key = first
            size, admitted = self._waiting[key][hold]
            if not admitted.cancelled():
                if not self._fits(hold, size):
                    break
                self._count(hold, size)
                self._is_turn_of_newest = not self._is_turn_of_newest
                admitted.set_result(None)
            self._stop_waiting(key, hold)
        bytes_max = self.bytes_max
        self.is_scarce = bool(self._waiting) or self.used > bytes_max * PINNED_BUSY_SHARE
        if self._next_check is None and (self._waiting or self.used > bytes_max):
            self._next_check = asyncio.get_running_loop().call_later(CHECK_SECONDS, self._check)

    def _check(self) -> None:
        """Disconnects as many stalled clients as the waiters need, newest first."""
        held = Counter[Reader]()
        for hold in self._holds:
            held[hold.reader] += hold.size
        self._note_progress(held)
        missing = self._missing_bytes()
        for reader in reversed(self._not_spared(held)):
            if missing > 0 and self._progress.get(reader, (0, 0))[1] >= STALLED_CHECKS:
                missing -= held[reader]
                self._disconnect(reader)
        self._next_check = None
        self._serve()
        if self._next_check is None:
            self._progress.clear()

    def _note_progress(self, held: Counter[Reader]) -> None:
        before, self._progress = self._progress, {}
        for reader in held:
            if (position := reader.position()) is not None:
                earlier, checks = before.get(reader, (position - 1, 0))
                self._progress[reader] = position, 0 if position > earlier else checks + 1

    def _missing_bytes(self) -> int:
        waiting = [(hold, size) for line in self._waiting.values() for hold, (size, _) in line.items()]
        needed = sum(size for hold, size in waiting if self._fits_pinned(hold, size))
        largest = max((each.size for each in self._holds), default=0)
        return needed + max(0, self.used - largest - self.bytes_max)

    def _not_spared(self, held: Counter[Reader]) -> list[Reader]:
        """Returns the holders that may be disconnected, oldest first. The oldest response is always spared."""
        left, others = self.bytes_max * SPARED_SHARE - self._pinned_bytes, []
        oldest = next(iter(self._holds), None)
        for reader, size in held.items():
            if reader.is_pinned:
                continue
            if size <= left or (oldest is not None and oldest.reader is reader and oldest.size == size):
                left -= size
            else:
                others.append(reader)
        return others

    def _disconnect(self, reader: Reader) -> None:
        assert reader.transport is not None, "a stalled client has a connection"
        address = reader.transport.get_extra_info("peername")
        log.warning("a client does not read, and others need its memory", address=address, limit=LIMIT_NAME)
        self._disconnects.value += 1
        reader.is_dropped = True
        reader.transport.abort()
