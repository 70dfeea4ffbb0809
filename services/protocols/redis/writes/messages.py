"""Defines the requests that a node sends to the leader, and the replies that return in the log."""

from collections.abc import Iterator, Sequence
from enum import IntEnum
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from mufakat_server.common.wire import known_unpacker, unpacker

from ..resp.replies import NO_ARRAY, OK, Encoded, RedisError

#: A larger request is sent in sections, because encoding or decoding it at once would block a node.
SECTION_BYTES, WORD_OVERHEAD_BYTES = 128 << 10, 16
#: A command that has stalled a leader this many times does not run again.
STALLS_MAX = 2


class Following(IntEnum):
    """The start of a request's next section: a new command, or more words of the last command."""

    NOTHING = 0
    COMMAND = 1
    WORD = 2


class CommandRequest(Struct, array_like=True):
    """Consecutive commands of one client, with the state of its session. A client has one request at a time."""

    commands: list[list[bytes]]
    database: int = 0
    protocol: int = 2
    address: str = ""
    #: The role, name and prefixes of the client's access token.
    token: tuple[str, str, tuple[str, ...]] | None = None
    #: True if the reply must name the keys, for client-side caching.
    is_tracked: bool = False
    is_transaction: bool = False
    #: The versions of the watched keys. The origin has seen no write of a missing key up to `watched_index`.
    watched: dict[str, int] | None = None
    watched_index: int = 0
    #: Unique within one process of the origin.
    number: int = 0
    following: Following = Following.NOTHING
    #: For each attempt that has stalled a leader: a unique name, and the position of the command (see `stalls`).
    stalls: dict[str, int] | None = None

    def size(self) -> int:
        """Returns the size, but stops counting above `SECTION_BYTES`."""
        size = sum(map(len, self.watched)) if self.watched else 0
        for words in self.commands:
            size += WORD_OVERHEAD_BYTES * len(words) + sum(map(len, words))
            if size > SECTION_BYTES:
                break
        return size

    def runs_script(self) -> bool:
        commands = self.commands if self.is_transaction else self.commands[:1]
        return any(words[0][:4].upper() == b"EVAL" for words in commands)

    def sections(self) -> Iterator[CommandRequest]:
        section, size = replace(self, commands=[]), 0
        for words in self.commands:
            for position, word in enumerate(words):
                if size > SECTION_BYTES:
                    section.following = Following.WORD if position else Following.COMMAND
                    yield section
                    section, size = CommandRequest([], number=self.number), 0
                if not position or not section.commands:
                    section.commands.append([])
                section.commands[-1].append(word)
                size += WORD_OVERHEAD_BYTES + len(word)
        yield section

    def extend(self, section: CommandRequest) -> None:
        if self.following is Following.WORD:
            self.commands[-1] += section.commands.pop(0)
        self.commands += section.commands
        self.following = section.following


class ForwardedRequests(Struct, array_like=True):
    #: Identifies the process of the origin.
    boot: str
    #: The origin has all its replies up to this log index.
    seen_index: int
    requests: list[CommandRequest]
    #: The numbers of earlier requests that should not run any more, because their blocked clients have left.
    withdrawn: list[int] = []


class Expiring(Struct, array_like=True):
    """A reply that may grant or extend a lock, and the key of that lock (`lock_grants`)."""

    position: int
    name: str
    ttl_ms: int
    #: True if the key is known as a lock, because it was created like one.
    is_lock: bool
    # Replies that were stored in log version 9 lack the remaining fields.
    #: True for a single command. A script has no known reply for a failure.
    is_plain: bool = False
    #: The byte range of the command's reply within the reply of its transaction. Otherwise both are 0.
    start: int = 0
    stop: int = 0


class Reply(Struct, array_like=True):
    number: int
    #: The encoded reply to each command that ran. The origin sends the remaining commands again. A number stands for
    #: that many further pieces of the entry's replies. For a transaction, see `batch.is_for_origin`.
    outcomes: list[bytes | int] = []
    expiring: list[Expiring] = []
    #: With `CommandRequest.is_tracked`: the versions that were read, and the keys that were changed.
    tracked: tuple[dict[str, int], list[str]] | None = None
    #: The number of changes of keys, for the metrics.
    changes: int = 0


unpack_requests = unpacker(ForwardedRequests)
#: Decodes the first piece of an entry's replies to `(ForwardedRequests.boot, replies)`.
unpack_replies = known_unpacker(tuple[str, list[Reply]])

_CONSTANTS = {b"+OK\r\n": OK, b"$-1\r\n": None, b"_\r\n": None, b"*-1\r\n": NO_ARRAY}


def outcomes_of(reply: Reply, pieces: Sequence[bytes], *, is_transaction: bool) -> list[Any]:
    """Returns replies that a connection can write. Decodes only errors, nulls and `OK`."""
    outcomes: list[Any] = []
    is_raw = is_transaction and len(reply.outcomes) > 1
    for each in reply.outcomes:
        if isinstance(each, int):
            outcomes.append(Encoded(pieces[:each]))
            pieces = pieces[each:]
        elif is_raw:
            outcomes.append(Encoded([each]))
        elif each in _CONSTANTS:
            outcomes.append(_CONSTANTS[each])
        else:
            outcomes.append(RedisError(each[1:-2].decode()) if each[:1] == b"-" else bytearray(each))
    return outcomes
