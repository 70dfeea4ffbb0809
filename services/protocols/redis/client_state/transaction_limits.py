"""Limits the size of an open transaction. `services.protocols.redis.connection.memory_budget` limits the sum of all
transactions."""

from mufakat_server.services.cache.request_limits import RequestLimits

from ..resp.parser import ARGUMENT_OVERHEAD_BYTES
from ..resp.replies import RedisError
from ..table import Arguments

#: The list and the tuple of a queued command take as much memory as the overhead of this many arguments.
COMMAND_WORDS = 3
#: The overhead of this many words per allowed key does not count towards the limit. `SET k v NX EX 1` needs them.
WORDS_PER_ITEM = COMMAND_WORDS + 6


class QueuedSize:
    """The size of the commands since `MULTI`."""

    def __init__(self) -> None:
        self._words = 0
        #: Includes the overhead.
        self.memory_bytes = 0

    def add(self, arguments: Arguments, limits: RequestLimits) -> None:
        """Raises `RedisError` if the command does not fit."""
        words = COMMAND_WORDS + len(arguments)
        memory_bytes = self.memory_bytes + ARGUMENT_OVERHEAD_BYTES * words + sum(map(len, arguments))
        free_words = min(self._words + words, WORDS_PER_ITEM * limits.items)
        if memory_bytes - ARGUMENT_OVERHEAD_BYTES * free_words > limits.command_bytes:
            raise RedisError(f"ERR {limits.exceeded('command_bytes', 'the commands in MULTI have too many bytes')}")
        self._words += words
        self.memory_bytes = memory_bytes
