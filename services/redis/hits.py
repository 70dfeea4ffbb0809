"""Replies at once to a read of one key that this node may serve from its memory (a *local hit*)."""

from time import perf_counter

from mufakat_server.common.usage import Usage
from mufakat_server.services.cache.databases import name_in, stored_prefixes
from mufakat_server.services.cache.local.coherence import Coherence
from mufakat_server.services.redis.counting import CommandCounts
from mufakat_server.services.redis.flow import Flow
from mufakat_server.services.redis.replies import PIECE_BYTES, encode, encode_in_pieces, encode_short
from mufakat_server.services.redis.session import Session
from mufakat_server.services.redis.table import COMMANDS, ONE_KEY, Arguments
from mufakat_server.services.redis.values import from_json
from mufakat_server.services.redis.views import Views

#: A longer key is read in a task, which checks its length before it converts the key to a name.
KEY_BYTES_MAX = 16 << 10


class Hits(Flow):
    """The local hits of `services.redis.connection.RedisConnection`. They require `Session.can_read_directly`."""

    usage: Usage

    def _prepare_hits(self, session: Session) -> None:
        self._call, context = session.call, session.call.context
        coherence: Coherence = context.parts[Coherence]
        self._hit = coherence.hit
        self._view = context.parts[Views].cached_key
        self._hits = context.metrics.cache_hit_total.labels()
        self._served = context.metrics.served
        self._counts: CommandCounts = context.parts[CommandCounts]
        self._get_buckets = self._counts.done("get").counts

    def _hit_reply(self, session: Session, words: Arguments) -> bytes | None:
        """Returns the encoded reply to a command. Returns None unless it is a local hit with a short reply."""
        count = len(words)
        command = COMMANDS.get(words[0].upper()) if count > 1 else None
        if command is None or not command.is_read or count not in command.counts or len(words[1]) > KEY_BYTES_MAX:
            return None
        if command.name == "get":
            return self._get_reply(name_in(session.database, words[1]))
        if command.on_session is not None or (command.keys is not ONE_KEY and command.keys_of(words) != [words[1]]):
            return None
        if self._call.is_limited and not words[1].startswith(self._call.key_prefixes):
            return None
        began, held = perf_counter(), self._hit(name_in(session.database, words[1]))
        if held is None or command.subcommands is not None:
            return None
        try:
            reply = self._view.run(command.on_staged, words, held.line)
            encoded = encode_short(reply, session.protocol) or next(encode_in_pieces(reply, session.protocol))
        except Exception:
            # The command then runs in a task, which can pause, read other keys, and report any error.
            return None
        if len(encoded) >= PIECE_BYTES:
            return None
        self._served.cache_reads += 1
        self._hits.value += 1
        self._counts.done(command.name).observe(perf_counter() - began)
        self.usage.requests += 1
        return encoded

    def _get_reply(self, key: str) -> bytes | None:
        """Works like `_hit_reply` for `GET`, whose encoded reply is kept with the line."""
        if self._call.is_limited and not key.startswith(stored_prefixes(self._call.prefixes)):
            return None
        held = self._hit(key)
        if held is None or held.line is None or not isinstance(value := held.line.value, bytes):
            return None
        if not held.redis_answer and len(value) > PIECE_BYTES:
            self._expected_bytes = len(value)
            return None
        self._served.cache_reads += 1
        self._hits.value += 1
        # A local hit takes a few microseconds. Reading the clock would slow it down, so use the first bucket.
        self._get_buckets[0] += 1
        self.usage.requests += 1
        return held.redis_answer or held.keep("redis_answer", encode(from_json(value), 2))
