"""Clients that keep what they read, and are told when it changes: `CLIENT TRACKING`. Each is a further cache, behind
that of its node.

    a client is answered with key k     the node notes it
    an entry changes k, or drops it     the client is told once: `invalidate [k]`
    nobody knows what changed           every client is told to forget all: `invalidate null`

The rule of this file: what a client was answered is noted here, or a message that takes it back comes behind it.
A message too many does no harm, so whatever does not fit is taken back early.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Set
from typing import Any

from mufakat_server.raft.driver import RESTORED_TOPIC
from mufakat_server.raft.node import RaftNode
from mufakat_server.services.cache.replicated.line import Transition
from mufakat_server.services.cache.replicated.store import TRANSITION_TOPIC
from mufakat_server.services.node.leaderless import LEADERLESS_TOPIC
from mufakat_server.services.redis.replies import Push, RedisError
from mufakat_server.services.replicated.limits import text_bytes

#: What may be noted at one node, and what each key of each client takes there beside its name.
NOTED_BYTES_MAX = 64 << 20
NOTE_OVERHEAD_BYTES = 400
#: Keys that wait to be told to one client; it forgets all where they would take more.
CHANGED_BYTES_MAX = 64 * 1024
CHANGED_OVERHEAD_BYTES = 100
#: Clients of one node that hear of all keys with a prefix: each change looks at each of them.
BROADCASTS_MAX = 500
#: Notes of a client that has gone which are dropped before others run.
DROPPED_PER_SLICE_MAX = 1_000


class TrackedClient:
    """What one client keeps, and what it has to be told.

    Args:
        tell_soon: has the client told what its argument returns, as soon as it can be.
    """

    def __init__(self, tell_soon: Callable[[Callable[[], Any]], None]) -> None:
        self._tell_soon = tell_soon
        #: It hears of every key that begins so, whatever it has read; empty: only of what it has read.
        self.prefixes: tuple[str, ...] = ()
        #: `optin`, `optout` or neither: whether it says of each read if it keeps the answer, and which it keeps else.
        self.choice = ""
        #: Whether it is the other way round with the present command, and with the next.
        self._is_chosen = self.is_next_chosen = False
        #: It does not hear of its own changes.
        self.skips_own = False
        #: What it has been answered.
        self.keys: set[str] = set()
        #: Key -> index of the entry that changed it last.
        self._changed: dict[str, int] = {}
        self._changed_bytes = 0
        self._has_lost = False

    @property
    def keeps(self) -> bool:
        """Whether it keeps what the present command reads."""
        return not self.prefixes and self._is_chosen == (self.choice == "optin")

    def on_command(self, name: bytes) -> None:
        """It sends a command, or a whole transaction."""
        if name.upper() != b"CLIENT":
            self._is_chosen, self.is_next_chosen = self.is_next_chosen, False

    def on_changed(self, key: str, index: int) -> None:
        """It has to forget `key`."""
        if self._has_lost:
            return
        if not self._changed:
            self._tell_soon(self.take_message)
        if key not in self._changed:
            self._changed_bytes += CHANGED_OVERHEAD_BYTES + text_bytes(key)
        self._changed[key] = index
        if self._changed_bytes > CHANGED_BYTES_MAX:
            self.on_lost()

    def on_lost(self) -> None:
        """It has to forget everything."""
        if not self._changed and not self._has_lost:
            self._tell_soon(self.take_message)
        self._has_lost = True
        self._changed.clear()
        self._changed_bytes = 0

    def on_written(self, keys: Set[str], index: int) -> None:
        """The client itself has changed these keys by the entry at `index`."""
        if self.skips_own:
            self._changed = {key: at for key, at in self._changed.items() if at != index or key not in keys}

    def take_message(self) -> Push | None:
        """What it is told now; None where there is nothing any more."""
        keys = None if self._has_lost else [key.encode() for key in self._changed]
        self._has_lost = False
        self._changed.clear()
        self._changed_bytes = 0
        return None if keys == [] else Push([b"invalidate", keys])


class Tracking:
    """All such clients of one node."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node
        self._clients: set[TrackedClient] = set()
        self._broadcasts: set[TrackedClient] = set()
        #: Who has been answered with each key, the first noted first.
        self._readers: dict[str, set[TrackedClient]] = {}
        self._bytes = 0
        #: Ends of keys that expire. The machine takes them out some time later.
        self._ends: dict[str, asyncio.TimerHandle] = {}
        #: While there are clients: the ways out of what is listened to.
        self._listening: list[Callable[[], None]] = []

    def begin(self, client: TrackedClient, prefixes: tuple[str, ...]) -> None:
        """Tell this client from now on, of what it reads or of all keys that begin so.

        Raises:
            RedisError: there are too many who hear of all.
        """
        if prefixes and client not in self._broadcasts:
            if len(self._broadcasts) >= BROADCASTS_MAX:
                raise RedisError(f"ERR {BROADCASTS_MAX} clients use BCAST at this node already; ask another node")
            self._broadcasts.add(client)
        client.prefixes = prefixes
        self._clients.add(client)
        if not self._listening:
            self._listening = [
                self._node.subscribe(TRANSITION_TOPIC, self._on_transitions),
                self._node.subscribe(RESTORED_TOPIC, self._on_lost),
                self._node.subscribe(LEADERLESS_TOPIC, self._on_lost),
            ]

    def end(self, client: TrackedClient) -> None:
        self._clients.discard(client)
        self._broadcasts.discard(client)
        # It may not know by now what a message is.
        client.take_message()
        if not self._clients:
            for leave in self._listening:
                leave()
            self._listening.clear()
        self._drop(client)

    def note(self, client: TrackedClient, versions: Mapping[str, int]) -> None:
        """The client is answered with these versions now, with no await in between; 0: with the absence of a key."""
        machine = self._node.machine.inner
        for key, version in versions.items():
            line = machine.line(key)
            if version != (0 if line is None else line.version):
                # It changed after it was read.
                client.on_changed(key, 0)
            elif key not in client.keys:
                client.keys.add(key)
                self._readers.setdefault(key, set()).add(client)
                self._bytes += _note_bytes(key)
                if line is not None and line.expires_at is not None and key not in self._ends:
                    left_s = (line.expires_at - self._node.cluster_time_ms()) / 1000
                    self._ends[key] = asyncio.get_running_loop().call_later(left_s, self._undo, key, 0)
        while self._bytes > NOTED_BYTES_MAX:
            self._undo(next(iter(self._readers)), 0)

    def _undo(self, key: str, index: int) -> None:
        """Whoever was answered with `key` has to forget it."""
        readers = self._readers.pop(key, ())
        self._forget_end(key)
        self._bytes -= len(readers) * _note_bytes(key)
        for client in readers:
            client.keys.discard(key)
            if client in self._clients:
                client.on_changed(key, index)

    def _drop(self, client: TrackedClient) -> None:
        """Drop the notes of a client that has gone, so many at a time."""
        for _ in range(min(len(client.keys), DROPPED_PER_SLICE_MAX)):
            key = client.keys.pop()
            readers = self._readers.get(key, set())
            if client in readers:
                readers.remove(client)
                self._bytes -= _note_bytes(key)
                if not readers:
                    del self._readers[key]
                    self._forget_end(key)
        if client.keys:
            asyncio.get_running_loop().call_soon(self._drop, client)

    def _forget_end(self, key: str) -> None:
        end = self._ends.pop(key, None)
        if end is not None:
            end.cancel()

    def _on_transitions(self, transitions: Iterable[Transition]) -> None:
        for transition in transitions:
            if transition.version_after == transition.version_before:
                continue
            key = transition.key
            if key in self._readers:
                self._undo(key, transition.index)
            for client in self._broadcasts:
                if key.startswith(client.prefixes):
                    client.on_changed(key, transition.index)

    def _on_lost(self, _: Any) -> None:
        """A snapshot replaced the machine, or this node does not hear of changes: what changes is not known here."""
        self._readers.clear()
        self._bytes = 0
        for key in tuple(self._ends):
            self._forget_end(key)
        for client in self._clients:
            client.keys.clear()
            client.on_lost()


def _note_bytes(key: str) -> int:
    return NOTE_OVERHEAD_BYTES + text_bytes(key)
