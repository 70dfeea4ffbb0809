"""Holds the commands of an open transaction, and limits their size. `services.redis.budget` limits their sum."""

from mufakat_server.services.cache.request_limits import RequestLimits
from mufakat_server.services.redis.replies import RedisError
from mufakat_server.services.redis.requests import ARGUMENT_OVERHEAD_BYTES
from mufakat_server.services.redis.table import Arguments, Command

#: The list and the tuple of a queued command take as much memory as the overhead of this many arguments.
COMMAND_WORDS = 3
#: The overhead of this many words per allowed key does not count towards the limit. `SET k v NX EX 1` needs them.
WORDS_PER_ITEM = COMMAND_WORDS + 6


class Queued(list[tuple[Command, Arguments]]):
    """The commands since `MULTI`."""

    _words = 0
    #: The size of the commands, including their overhead.
    memory_bytes = 0

    def add(self, command: Command, arguments: Arguments, limits: RequestLimits) -> None:
        """Raises `RedisError` if the command cannot be queued."""
        if not command.is_queued:
            raise RedisError(f"ERR {command.name.upper()} is not allowed in MULTI; send it separately")
        words = COMMAND_WORDS + len(arguments)
        memory_bytes = self.memory_bytes + ARGUMENT_OVERHEAD_BYTES * words + sum(map(len, arguments))
        free_words = min(self._words + words, WORDS_PER_ITEM * limits.items)
        if memory_bytes - ARGUMENT_OVERHEAD_BYTES * free_words > limits.command_bytes:
            raise RedisError(f"ERR {limits.exceeded('command_bytes', 'the commands in MULTI have too many bytes')}")
        self._words += words
        self.memory_bytes = memory_bytes
        self.append((command, arguments))
