"""Replies at once to a read of one key that this node may serve from its memory (a *local hit*)."""

from time import perf_counter

from msgspec import Struct

from mufakat_server.common.net.connection_usage import Usage
from mufakat_server.services.cache.databases import name_in
from mufakat_server.services.cache.local.lines import LocalLine
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.request_limits import limits_of

from ..parts import local_redis
from ..resp.replies import PIECE_BYTES, encode, encode_in_pieces, encode_short
from ..resp.values import from_json
from ..session import Session
from ..table import COMMANDS, ONE_KEY, Arguments, Command
from .flow_control import FlowControl
from .turn import Turn

#: A longer key is read in a task, which checks its length before it converts the key to a name.
KEY_BYTES_MAX = 16 << 10
#: Most reads repeat. These limit the number and the encoded size of the reads that are kept in parsed form.
KNOWN_READS_MAX, KNOWN_READ_BYTES_MAX = 16_384, 200
#: They are forgotten at this interval, because reads that never repeat would slowly fill the limit.
KNOWN_READS_MS = 120_000
#: This much work of a hit counts as a further command, so that a pipeline of costly hits yields sooner.
STEPS_PER_COMMAND = 100


class Read(Struct, frozen=True, gc=False):
    """A command that reads one key."""

    command: Command
    words: Arguments
    database: int
    #: The name of the key in the cache.
    name: str


#: Reads by their encoded command.
known_reads: dict[bytes, Read] = {}


def read_of(words: Arguments, database: int) -> Read | None:
    """Returns None unless the command is valid, and reads exactly the key in its first argument."""
    count = len(words)
    if count < 2 or len(words[1]) > KEY_BYTES_MAX:
        return None
    command = COMMANDS.get(words[0]) or COMMANDS.get(words[0].upper())
    if command is None or not command.is_read or command.on_session or command.subcommands:
        return None
    is_plain = count == command.arity and command.keys is ONE_KEY
    if not is_plain and (count not in command.counts or command.keys_of(words) != [words[1]]):
        return None
    return Read(command, words, database, name_in(database, words[1]))


def remember(encoded: bytes, read: Read) -> None:
    if len(encoded) <= KNOWN_READ_BYTES_MAX:
        if len(known_reads) >= KNOWN_READS_MAX:
            known_reads.clear()
        known_reads[encoded] = read


class LocalHits:
    """Builds the replies to the local hits of one connection. They require `Session.can_read_directly`."""

    __slots__ = (
        "_call", "_coherence", "_counts", "_flow", "_get_buckets", "_hits", "_monitors", "_served", "_session",
        "_slow", "_turn", "_usage", "_view",
    )  # fmt: skip

    def __init__(self, session: Session, usage: Usage, flow: FlowControl, turn: Turn) -> None:
        self._session = session
        self._usage = usage
        self._flow = flow
        self._turn = turn
        self._call, context = session.call, session.call.context
        self._coherence = local_cache(context).coherence
        self._view = local_redis(context).runners.views.cached_key
        self._hits = context.metrics.cache_hit_total.labels()
        self._served = context.metrics.served
        self._counts = local_redis(context).counts
        self._get_buckets = self._counts.done("get").counts
        self._slow = local_redis(context).slow_log
        self._monitors = session.monitors

    def reply_to(self, read: Read) -> bytes | None:
        """Returns the encoded reply. Returns None if the read must wait or has a long reply."""
        if self._monitors or self._slow.includes_hits or self._session.dropped_replies:
            # The command then runs in a task, which shows it, measures its duration or drops its reply.
            return None
        if self._call.is_limited and not read.words[1].startswith(self._call.key_prefixes):
            return None
        held = self._coherence.hit(read.name)
        if held is None:
            return self._reply_to_miss(read) if self._coherence.is_sharing else None
        if read.command.name != "get":
            reply = self._run_read(read, held, self._session.protocol)
        elif reply := held.redis_answer or self._encode_string(held):
            # This takes a few microseconds. Reading the clock would slow it down, so use the first bucket.
            self._get_buckets[0] += 1
        if reply is not None:
            self._served.cache_reads += 1
            self._hits.value += 1
            self._usage.requests += 1
            self._session.last_command = read.command.name
        return reply

    def _reply_to_miss(self, read: Read) -> bytes | None:
        context = self._call.context
        is_valid_get = read.command.name == "get" and len(read.words[1]) <= limits_of(context).key_bytes
        if not is_valid_get or not self._coherence.is_local_miss(read.name):
            return None
        self._get_buckets[0] += 1
        self._served.cache_reads += 1
        context.metrics.cache_miss_total.add()
        self._usage.requests += 1
        self._session.last_command = read.command.name
        return encode(None, self._session.protocol)

    def _run_read(self, read: Read, held: LocalLine, protocol: int) -> bytes | None:
        assert read.command.on_staged is not None and held.line is not None, "a hit is a read of a checked line"
        began = perf_counter()
        try:
            reply = self._view.run(read.command.on_staged, read.words, held.line)
            encoded = encode_short(reply, protocol) or next(encode_in_pieces(reply, protocol))
        except Exception:
            # The command then runs in a task, which can pause, read other keys, and report any error.
            return None
        if len(encoded) >= PIECE_BYTES:
            return None
        self._turn.commands += self._view.work_steps // STEPS_PER_COMMAND
        self._counts.done(read.command.name).observe(perf_counter() - began)
        return encoded

    def _encode_string(self, held: LocalLine) -> bytes | None:
        """Returns the reply to `GET`, and keeps it with the line."""
        if held.line is None or not isinstance(value := held.line.value, bytes):
            return None
        if len(value) > PIECE_BYTES:
            self._flow.expected_bytes = len(value)
            return None
        return held.keep("redis_answer", encode(from_json(value), 2))
