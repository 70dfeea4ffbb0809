"""Sends a client's invalidations to another connection, the *target* (`CLIENT TRACKING ON REDIRECT id`).

A RESP2 target gets them as messages of the channel `__redis__:invalidate`. Several clients may share a target. Their
invalidations stay in each `TrackedClient`, which limits their memory, until the target can take them.
"""

import asyncio
from collections.abc import Callable
from typing import Any

from ..client_state.tracking import CHANGED_BYTES_MAX, TrackedClient
from ..resp.replies import Push, Replies, encode
from ..session import Session
from .deliveries import SUBSCRIBER_BYTES_MAX

INVALIDATIONS = b"__redis__:invalidate"
#: Invalidations wait for the reply to the client's current command, so that they follow the value that they
#: invalidate, and so that `NOLOOP` can drop them. They wait at most this long, because the command may block.
WAIT_SECONDS_MAX = 0.1


class Redirection:
    def __init__(self, session: Session, tracked: TrackedClient, target: Session) -> None:
        self._session = session
        self._tracked = tracked
        self.target = target
        self._timer: asyncio.TimerHandle | None = None

    @property
    def is_broken(self) -> bool:
        return self.target.call.is_gone

    def push_soon(self, build_message: Callable[[], Any]) -> None:
        self._session.connection.push_soon(self._forward)
        self._set_timer()

    def abandon(self) -> None:
        """Clears the target's cache when the client leaves, because the node no longer tracks the client's keys."""
        tracked = self._tracked
        if tracked.take_message() is not None or tracked.keys or tracked.prefixes:
            self._send(None)
        # This message cannot wait in `tracked`, so it needs another limit.
        if self.target.output.unsent_bytes() > SUBSCRIBER_BYTES_MAX:
            self.target.connection.abort()

    def _set_timer(self) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(WAIT_SECONDS_MAX, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        if not self.is_broken:
            self._forward()
        elif self._tracked.receiver is self:
            # The notice about a closed target uses the client's own connection, so it must wait for the reply.
            self._session.connection.push_soon(self._forward)

    def _forward(self) -> Replies | None:
        """Sends the queued invalidations to the target. If that has closed, returns the messages for the client."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._tracked.receiver is not self:
            return None
        if not self.is_broken and self.target.output.unsent_bytes() > CHANGED_BYTES_MAX:
            self._set_timer()
        elif (message := self._tracked.take_message()) is not None:
            if self.is_broken and self._session.protocol == 3:
                return Replies([Push([b"tracking-redir-broken", self.target.id]), Push([b"invalidate", None])])
            self._send(message[1])
        return None

    def _send(self, keys: list[bytes] | None) -> None:
        """As in Redis, a RESP2 target gets nothing unless it has subscribed, because it would expect a reply."""
        target = self.target
        if keys and target.call.is_limited and not all(key.startswith(target.call.key_prefixes) for key in keys):
            # One of the two clients has changed its token. Omitting the key would leave a stale value in a cache.
            keys = None
        if not self.is_broken and (target.protocol == 3 or target.subscriptions):
            head = [b"invalidate"] if target.protocol == 3 else [b"message", INVALIDATIONS]
            target.output.send(encode(Push([*head, keys]), target.protocol))
