"""Cuts this node off from all its peers on request, so that users can watch how the cluster handles a partition.

The partition imitates a network that loses all packets. No side gets an error at first. A connection that loses a
message delivers no later one, because TCP leaves no gaps and the receivers rely on that. The connection is closed
when the kernel would give up on it (`raft.transport.stream`), or earlier if the partition ends.

With a delay, the node loses nothing, and imitates a slow network instead. Every round trip on the streams has one
message to this node, so only incoming frames wait, for the whole delay. A request waits once in either direction.

The partition exists only in this process, so a restart ends it. Peers need not support it.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

import aiohttp

from mufakat_server.common.telemetry.logs import get_logger

from ..core.messages import AppendEntries
from ..core.types import EntryKind
from ..messaging.peer_messages import Beacon, Forward, PeerMessage
from .stream import Stream
from .timeouts import PeerTimeouts

logger = get_logger("raft.transport")


class Partition:
    """The partition of one node. All its streams and peer requests pass through this object."""

    def __init__(self, timeouts: PeerTimeouts) -> None:
        self._timeouts = timeouts
        #: True while messages are dropped.
        self.is_active = False
        #: True while the partition waits for the write with which it begins.
        self.is_armed = False
        #: The time that is added to each round trip. It is 0 while the partition is active or armed.
        self.delay_ms = 0
        #: Called when a partition begins. They can still send one message.
        self.listeners: list[Callable[[], None]] = []
        self._ending: asyncio.TimerHandle | None = None
        self._end_s = 0.0
        self._healed = asyncio.Event()
        #: The open streams. A muted stream has the timer that closes it.
        self._streams: dict[Stream, asyncio.TimerHandle | None] = {}

    @property
    def seconds_left(self) -> float | None:
        """The time until the partition or the delay ends by itself, or None if there is neither."""
        if self._ending is None:
            return None
        return max(0.0, self._end_s - asyncio.get_running_loop().time())

    def start(self, seconds: float, *, at_next_write: bool = False, delay_ms: int = 0) -> None:
        """Starts a partition that ends `seconds` from now. If one is already active, only its end changes.

        An isolated leader steps down within an election timeout, which is too short for a person to send a write.
        With `at_next_write`, the partition therefore begins only when this node next sends a command to a peer.

        With `delay_ms`, messages are delayed instead of dropped. A delay and a partition replace each other.
        """
        assert not (at_next_write and delay_ms)
        if delay_ms and not self.delay_ms:
            self.heal()
        self._set_delay(delay_ms)
        if self._ending is not None:
            self._ending.cancel()
        loop = asyncio.get_running_loop()
        # Store the time, because for a delay below 1 ms, uvloop returns a handle without `when`.
        self._ending, self._end_s = loop.call_later(seconds, self.heal), loop.time() + seconds
        if delay_ms:
            logger.warning(
                "this node is slow on request: it delays each round trip to its peers",
                delay_ms=delay_ms,
                seconds=round(seconds),
                advice="`mufakat heal` ends the delay",
            )
        elif at_next_write and not self.is_active:
            self.is_armed = True
        elif not self.is_active:
            self._activate()

    def heal(self) -> bool:
        """Ends the partition or the delay. Returns False if there was neither."""
        if self._ending is None:
            return False
        self._ending.cancel()
        self._ending, self.is_active, self.is_armed = None, False, False
        self._healed.set()
        for stream, closing in self._streams.items():
            if closing is not None:
                stream.abort()
        logger.warning("the requested delay has ended" if self.delay_ms else "the requested partition has ended")
        self._set_delay(0)
        return True

    def before_sending(self, message: PeerMessage | Beacon) -> None:
        """Activates an armed partition if `message` contains a command."""
        is_forwarded = isinstance(message, Forward) and bool(message.commands)
        entries = message.entries if isinstance(message, AppendEntries) else ()
        if is_forwarded or any(entry.kind is EntryKind.COMMAND for entry in entries):
            self._activate()

    @contextmanager
    def watching(self, stream: Stream) -> Iterator[None]:
        """Applies the partition to a stream while the block runs."""
        self._streams[stream] = None
        stream.delay_s = self.delay_ms / 1000
        if self.is_active:
            self._mute(stream)
        try:
            yield
        finally:
            if (closing := self._streams.pop(stream)) is not None:
                closing.cancel()

    async def wait_given_up(self) -> None:
        """Waits until the connection of a dropped request must be closed."""
        with suppress(TimeoutError):
            async with asyncio.timeout(self._timeouts.silence_ms / 1000):
                await self._healed.wait()

    async def filter_request(
        self, request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
    ) -> aiohttp.ClientResponse:
        """The client middleware for all requests to peers."""
        if self.delay_ms:
            await asyncio.sleep(self.delay_ms / 1000)
        if not self.is_active:
            return await send(request)
        await self.wait_given_up()
        raise aiohttp.ClientConnectionError("this node is partitioned")

    def _set_delay(self, delay_ms: int) -> None:
        self.delay_ms = delay_ms
        for stream in self._streams:
            stream.delay_s = delay_ms / 1000

    def _activate(self) -> None:
        self.is_active, self.is_armed = True, False
        self._healed.clear()
        for listener in self.listeners:
            listener()
        for stream in [stream for stream, closing in self._streams.items() if closing is None]:
            self._mute(stream)
        logger.warning(
            "this node is partitioned on request: it drops all messages to and from its peers",
            seconds=round(self.seconds_left or 0),
            advice="`mufakat heal` ends the partition",
        )

    def _mute(self, stream: Stream) -> None:
        stream.is_muted = True
        self._streams[stream] = asyncio.get_running_loop().call_later(self._timeouts.silence_ms / 1000, stream.abort)
