"""Sends the commands of this node's clients to the connections that have called `MONITOR`."""

from typing import Protocol

from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.services.base.node.slow_commands import may_see

from ..resp.redaction import shortened
from ..staging.call import RedisCall

MONITORS_MAX = 32
#: A monitor with more unread output is disconnected.
UNSENT_BYTES_MAX = 8 << 20
#: A longer command is truncated, because escaping it would block the node.
WORDS_MAX, WORD_BYTES_MAX = 128, 1024

#: As in Redis, administrative commands are not shown.
_HIDDEN = frozenset({b"CONFIG", b"MONITOR", b"SLOWLOG"})
_ESCAPES = [chr(byte) if 0x20 <= byte < 0x7F else f"\\x{byte:02x}" for byte in range(256)]
for _byte, _letter in zip(b'\\"\n\r\t\a\b', '\\"nrtab', strict=True):
    _ESCAPES[_byte] = f"\\{_letter}"

log = SparseLog(get_logger("services.redis"))


class Monitor(Protocol):
    def send(self, encoded: bytes) -> None: ...

    def unsent_bytes(self) -> int: ...

    def abort(self) -> None: ...


class Monitors(dict[Monitor, RedisCall]):
    """The monitors of this node. Callers skip `show` while there are none."""

    def show(self, sender: RedisCall, address: str, database: int, words: list[bytes]) -> int:
        """Sends one command, and returns the length of its line as a measure of the work."""
        context = sender.context
        shown = shortened(words, context.tokens, words_max=WORDS_MAX, word_bytes_max=WORD_BYTES_MAX)
        quoted = '" "'.join(word.decode("latin-1").translate(_ESCAPES) for word in shown)
        seconds, microseconds = divmod(context.host_state.wall_clock.now_us(), 1_000_000)
        line = f'+{seconds}.{microseconds:06} [{database} {address}] "{quoted}"\r\n'.encode()
        for monitor, viewer in tuple(self.items()):
            if monitor.unsent_bytes() > UNSENT_BYTES_MAX:
                log.warning("a Redis monitor reads too slowly", address=viewer.asked_from)
                del self[monitor]
                monitor.abort()
            elif viewer is not sender and may_see(viewer.token, sender.token) and words[0].upper() not in _HIDDEN:
                monitor.send(line)
        return len(line)
