"""Implements client-side caching (`CLIENT TRACKING`): notifies clients when keys that they have cached change.

    a client reads key k                the node tracks k for that client
    a log entry changes or removes k    the client gets `invalidate [k]` once
    the node may have missed changes    all clients get `invalidate null` and clear their caches

The node must track a key as long as a client may have it in its cache. When the table of tracked keys is full, the
node invalidates the oldest keys and then forgets them. Such extra invalidations are harmless.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Set
from typing import Any, Protocol

from mufakat_server.raft.events import RESTORED_TOPIC, UNAVAILABLE_TOPIC
from mufakat_server.services.base.replicated.limits import text_bytes
from mufakat_server.services.cache.databases import key_in
from mufakat_server.services.cache.replica import CacheReplica
from mufakat_server.services.cache.replicated.line import Transition
from mufakat_server.services.cache.replicated.store import TRANSITION_TOPIC

from ..resp.replies import Push, RedisError

#: Maximum memory of a node's tracking table. Each (key, client) pair counts as the key's size plus the overhead.
TRACKED_BYTES_MAX = 64 << 20
NOTE_OVERHEAD_BYTES = 400
#: Maximum memory of one client's unsent invalidations. Beyond it, one message invalidates the client's whole cache.
CHANGED_BYTES_MAX = 64 * 1024
CHANGED_OVERHEAD_BYTES = 100
#: Maximum number of `BCAST` clients per node. Every change is checked against each of them.
BROADCASTS_MAX = 500
#: A command that reads more keys invalidates the client's whole cache, because tracking them would block the node.
NOTED_KEYS_MAX = 20_000
#: After a client stops tracking, this many of its keys are removed per iteration of the event loop.
DROPPED_PER_SLICE_MAX = 1_000


class Receiver(Protocol):
    """The destination of a client's invalidations: its own connection, or a `Redirection`."""

    def push_soon(self, build_message: Callable[[], Any]) -> None: ...


class TrackedClient:
    """The tracking mode, tracked keys and unsent invalidations of one client."""

    def __init__(self, receiver: Receiver) -> None:
        self.receiver = receiver
        #: `BCAST` prefixes. If empty, the client gets invalidations only for keys that it has read.
        self.prefixes: tuple[bytes, ...] = ()
        #: The `OPTIN` or `OPTOUT` option of `CLIENT TRACKING`, in lower case. Empty if the client gave neither.
        self.choice = ""
        #: Whether a `CLIENT CACHING`, which overrides `choice` once, applies to the current or to the next command.
        self._is_overridden = self.is_next_overridden = False
        #: `NOLOOP`: the client gets no invalidations for its own changes.
        self.skips_own = False
        self.keys: set[str] = set()
        #: The prefixes of the client's current token. They restrict `prefixes` and `keys`, which may be wider.
        self.token_prefixes: tuple[bytes, ...] = (b"",)
        #: Unsent invalidations: key -> index of the entry that last changed it.
        self._changed: dict[str, int] = {}
        self._changed_bytes = 0
        self._has_lost = False

    @property
    def keeps(self) -> bool:
        """True if the node must track the keys that the current command reads. Always False for `BCAST` clients."""
        return not self.prefixes and self._is_overridden == (self.choice == "optin")

    def on_command(self, name: bytes) -> None:
        """Starts a new command or transaction. A preceding `CLIENT CACHING` now takes effect."""
        if name.upper() != b"CLIENT":
            self._is_overridden, self.is_next_overridden = self.is_next_overridden, False

    def on_changed(self, key: str, index: int) -> None:
        """Queues an invalidation of `key`."""
        if self._has_lost or not key_in(key)[1].startswith(self.token_prefixes):
            return
        if not self._changed:
            self.receiver.push_soon(self.take_message)
        if key not in self._changed:
            self._changed_bytes += CHANGED_OVERHEAD_BYTES + text_bytes(key)
        self._changed[key] = index
        if self._changed_bytes > CHANGED_BYTES_MAX:
            self.on_lost()

    def on_lost(self) -> None:
        """Queues an invalidation of the client's whole cache."""
        if not self._changed and not self._has_lost:
            self.receiver.push_soon(self.take_message)
        self._has_lost = True
        self._changed.clear()
        self._changed_bytes = 0

    def on_written(self, keys: Set[str], index: int) -> None:
        """With `NOLOOP`, drops the invalidations caused by the client's own write, which is log entry `index`."""
        if self.skips_own:
            self._changed = {key: at for key, at in self._changed.items() if at != index or key not in keys}

    def take_message(self) -> Push | None:
        """Removes the queued invalidations, if there are any, and returns them as one push message."""
        keys = None if self._has_lost else [key_in(name)[1] for name in self._changed]
        self._has_lost = False
        self._changed.clear()
        self._changed_bytes = 0
        return None if keys == [] else Push([b"invalidate", keys])


class Tracking:
    def __init__(self, node: CacheReplica) -> None:
        self._node = node
        self._clients: set[TrackedClient] = set()
        self._broadcasts: set[TrackedClient] = set()
        #: Key -> the clients that have read it, oldest key first.
        self._readers: OrderedDict[str, set[TrackedClient]] = OrderedDict()
        self._bytes = 0
        #: Timers that invalidate keys when they expire. The state machine removes expired keys only later.
        self._expiry_timers: dict[str, asyncio.TimerHandle] = {}
        #: Functions that cancel the event subscriptions, which exist only while there are tracked clients.
        self._unsubscribe: list[Callable[[], None]] = []

    def begin(self, client: TrackedClient, prefixes: tuple[bytes, ...]) -> None:
        """Starts tracking a client. With `prefixes`, tracks all matching keys; otherwise the keys that the client
        reads. Raises `RedisError` if there are too many `BCAST` clients."""
        if prefixes and client not in self._broadcasts:
            if len(self._broadcasts) >= BROADCASTS_MAX:
                raise RedisError(f"ERR {BROADCASTS_MAX} clients already use BCAST at this node; try another node")
            self._broadcasts.add(client)
        client.prefixes = prefixes
        self._clients.add(client)
        if not self._unsubscribe:
            self._unsubscribe = [
                self._node.subscribe(TRANSITION_TOPIC, self._on_transitions),
                self._node.subscribe(RESTORED_TOPIC, self._on_lost),
                self._node.subscribe(UNAVAILABLE_TOPIC, self._on_lost),
            ]

    def end(self, client: TrackedClient) -> None:
        self._clients.discard(client)
        self._broadcasts.discard(client)
        # Discard unsent invalidations, because the client may no longer understand push messages.
        client.take_message()
        if not self._clients:
            for leave in self._unsubscribe:
                leave()
            self._unsubscribe.clear()
        self._drop(client)

    def note(self, client: TrackedClient, versions: Mapping[str, int]) -> None:
        """Tracks the keys that the client has read. `versions` maps each key to the version that was read, or to 0
        for a missing key. The caller must send the reply next, with no `await` in between."""
        if len(versions) > NOTED_KEYS_MAX or not self._node.machine.has_state:
            client.on_lost()
            return
        store = self._node.machine.inner.store
        for key, version in versions.items():
            line = store.line(key)
            if version != (0 if line is None else line.version):
                # The key changed after it was read, so invalidate it at once.
                client.on_changed(key, 0)
            elif key not in client.keys:
                client.keys.add(key)
                self._readers.setdefault(key, set()).add(client)
                self._bytes += _note_bytes(key)
                deadline_ms = None if line is None or line.expires_at is None else store.deadline_of(line)
                if deadline_ms is not None and key not in self._expiry_timers:
                    left_s = (deadline_ms - self._node.cluster_time_ms()) / 1000
                    self._expiry_timers[key] = asyncio.get_running_loop().call_later(left_s, self._invalidate, key, 0)
        while self._bytes > TRACKED_BYTES_MAX:
            self._invalidate(next(iter(self._readers)), 0)

    def _invalidate(self, key: str, index: int) -> None:
        """Invalidates `key` at all clients that have read it."""
        readers = self._readers.pop(key, ())
        self._cancel_timer(key)
        self._bytes -= len(readers) * _note_bytes(key)
        for client in readers:
            client.keys.discard(key)
            if client in self._clients:
                client.on_changed(key, index)

    def _drop(self, client: TrackedClient) -> None:
        """Removes the keys of a client that has stopped tracking, in batches."""
        for _ in range(min(len(client.keys), DROPPED_PER_SLICE_MAX)):
            key = client.keys.pop()
            readers = self._readers.get(key, set())
            if client in readers:
                readers.remove(client)
                self._bytes -= _note_bytes(key)
                if not readers:
                    del self._readers[key]
                    self._cancel_timer(key)
        if client.keys:
            asyncio.get_running_loop().call_soon(self._drop, client)

    def _cancel_timer(self, key: str) -> None:
        end = self._expiry_timers.pop(key, None)
        if end is not None:
            end.cancel()

    def _on_transitions(self, transitions: Iterable[Transition]) -> None:
        for transition in transitions:
            if transition.version_after == transition.version_before:
                continue
            key = transition.key
            if key in self._readers:
                self._invalidate(key, transition.index)
            given = key_in(key)[1] if self._broadcasts else b""
            for client in self._broadcasts:
                if given.startswith(client.token_prefixes) and given.startswith(client.prefixes):
                    client.on_changed(key, transition.index)

    def _on_lost(self, _: Any) -> None:
        """Clears all client caches. This node may miss changes when it installs a snapshot or is unavailable."""
        self._readers.clear()
        self._bytes = 0
        for key in tuple(self._expiry_timers):
            self._cancel_timer(key)
        for client in self._clients:
            client.keys.clear()
            client.on_lost()


def _note_bytes(key: str) -> int:
    return NOTE_OVERHEAD_BYTES + text_bytes(key)
