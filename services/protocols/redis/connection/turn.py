"""Counts the work that a Redis connection has done since it last yielded to the event loop."""

from dataclasses import dataclass

#: A connection yields to the event loop after this many commands or this many reply bytes.
COMMANDS_PER_TURN, BYTES_PER_TURN = 200, 32 * 1024


@dataclass(slots=True)
class Turn:
    commands: int = 0
    reply_bytes: int = 0
