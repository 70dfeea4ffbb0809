"""Carries messages from a follower to the leader of one term: each at most once, and with flow control.

Frames are numbered, and the leader accepts only the next number. A broken connection may lose frames. The follower
detects that with a probe, and sends them again. Small messages pass between the frames of a large message.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from enum import IntEnum

from msgspec import Struct

from mufakat_server.common.wire import pack_known, unpacker

#: The names of the beacons (`raft.messaging.queries`) that carry a `Frame` and a `Receipt`.
FRAME, RECEIPT = b"redis.frame", b"redis.receipt"
FRAME_BYTES = 256 << 10
#: Maximum bytes without a receipt. Raft's own messages wait behind them.
WINDOW_BYTES = 1 << 20
PROBE_MS = 100


class Kind(IntEnum):
    WHOLE = 0
    PART = 1
    LAST_PART = 2
    #: Has no data, and the number of the next frame.
    PROBE = 3


class Frame(Struct, array_like=True):
    link: str
    term: int
    number: int
    kind: Kind
    data: bytes


class Receipt(Struct, array_like=True):
    link: str
    next_number: int = 0
    #: True if the frames from `next_number` on were lost.
    has_gap: bool = False


unpack_frame, unpack_receipt = unpacker(Frame), unpacker(Receipt)


class Uplink:
    """The follower's end. `name` must be unique in the cluster. `send` returns False if it dropped the frame."""

    def __init__(self, name: str, term: int, send: Callable[[bytes], bool]) -> None:
        self._name, self._term, self._send = name, term, send
        self._small: deque[bytes] = deque()
        self._large: deque[Iterator[tuple[Kind, bytes]]] = deque()
        #: The frames without a receipt, their bytes, the number of the first, and how many of them were sent.
        self.unconfirmed: deque[bytes] = deque()
        self._bytes = self._first = self._sent = 0
        #: The time of the last receipt, or the start of the wait for one.
        self.progress_ms = self._probed_ms = 0

    def add(self, message: bytes) -> None:
        self._small.append(message)

    def add_large(self, messages: Iterable[bytes]) -> None:
        """Adds messages of any size. The iterable is read only as fast as the leader receives them."""
        self._large.append(
            (Kind.PART if at + FRAME_BYTES < len(message) else Kind.LAST_PART, message[at : at + FRAME_BYTES])
            for message in messages
            for at in range(0, len(message), FRAME_BYTES)
        )

    def flush(self, now_ms: int) -> None:
        if not self.unconfirmed:
            self.progress_ms = now_ms
        while (self._small or self._large) and self._bytes < WINDOW_BYTES:
            if self._small:
                self._append(Kind.WHOLE, self._small.popleft())
            if self._large and (part := next(self._large[0], None)):
                self._append(*part)
            elif self._large:
                self._large.popleft()
        while self._sent < len(self.unconfirmed) and self._send(self.unconfirmed[self._sent]):
            self._sent += 1
        if self._sent and now_ms - max(self.progress_ms, self._probed_ms) >= PROBE_MS:
            self._probed_ms = now_ms
            self._send(pack_known(Frame(self._name, self._term, self._first + self._sent, Kind.PROBE, b"")))

    def _append(self, kind: Kind, data: bytes) -> None:
        frame = pack_known(Frame(self._name, self._term, self._first + len(self.unconfirmed), kind, data))
        self.unconfirmed.append(frame)
        self._bytes += len(frame)

    def on_receipt(self, receipt: Receipt, now_ms: int) -> bool:
        """Returns True if there is something to flush."""
        if receipt.link != self._name:
            return False
        while self.unconfirmed and self._first < receipt.next_number:
            self._bytes -= len(self.unconfirmed.popleft())
            self._first, self._sent, self.progress_ms = self._first + 1, max(0, self._sent - 1), now_ms
        if receipt.has_gap:
            self._sent = 0
        return bool(receipt.has_gap or self._small or self._large)


class Downlink:
    """The leader's end."""

    def __init__(self, name: str) -> None:
        self.receipt = Receipt(name)
        self.parts: list[bytes] = []

    def receive(self, frame: Frame) -> bytes | None:
        """Updates `receipt`. Returns the message that the frame completes, or None."""
        receipt = self.receipt
        if frame.kind is Kind.PROBE or frame.number != receipt.next_number:
            receipt.has_gap |= frame.kind is Kind.PROBE and frame.number > receipt.next_number
            return None
        receipt.next_number, receipt.has_gap = frame.number + 1, False
        if frame.kind is Kind.WHOLE:
            return frame.data
        self.parts.append(frame.data)
        if frame.kind is Kind.PART:
            return None
        parts, self.parts = self.parts, []
        return b"".join(parts)
