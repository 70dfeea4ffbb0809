"""Tells a repeated signal from a copy of the first one.

A terminal or a supervisor signals a whole process group. A wrapper in that group, such as `timeout` or `uv run`, also
forwards the signal to its child. So one request to stop can arrive several times.
"""

import signal
import time
from types import FrameType

#: Signals of one kind count as one within this time. `uv run` waits for 0.2 s before it forwards a SIGINT.
COPY_SECONDS = 1.0


class SignalCopies:
    """Remembers when each kind of signal was last counted."""

    def __init__(self) -> None:
        self._counted_s: dict[int, float] = {}

    def is_copy(self, number: int) -> bool:
        """Call this for each signal that arrives. It counts the signal, unless that is a copy."""
        now_s = time.monotonic()
        # One step reads and writes, because a copy can interrupt the handler of the first signal.
        counted_s = self._counted_s.setdefault(number, now_s)
        if counted_s is not now_s and now_s - counted_s < COPY_SECONDS:
            return True
        self.count(number)
        return False

    def count(self, number: int) -> None:
        self._counted_s[number] = time.monotonic()


def ignore_copies(number: int) -> None:
    """Keeps copies from the current handler of a signal. Only the owner of the process may call this."""
    found, copies = signal.getsignal(number), SignalCopies()
    if not callable(found):
        return

    def on_signal(number: int, frame: FrameType | None) -> None:
        if not copies.is_copy(number):
            found(number, frame)

    signal.signal(number, on_signal)
