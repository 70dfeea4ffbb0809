"""Keeps the deliveries of a client's stream, and finds out whether that client is frozen.

A suspended process keeps its connection and its credit. It would get the freed place of a limited queue again after
each visibility timeout. So a connection is *silent* from the timeout of one of its deliveries until its client sends
any frame. Its subscriptions and long polls get nothing in that time. The node sends a ping, to which every WebSocket
library responds when it reads. So a client that was only slow continues after one round trip.

A long poll over HTTP or SQS needs none of this, because it ends with its first delivery.
"""

from functools import partial

from mufakat_server.services.base.api.call import Call

from ..replicated.machine import QueueMachine
from .parts import local_queues
from .requeuing import Unacked


class ConsumerConnection:
    """All subscriptions and long polls of a stream share this object."""

    __slots__ = ("_is_silent", "polled", "pushed")

    def __init__(self, call: Call[QueueMachine]) -> None:
        #: The deliveries of subscriptions, which are requeued if the connection breaks.
        self.pushed = Unacked(call.node())
        #: The deliveries of long polls that have slept. They do not depend on the connection.
        self.polled = Unacked(call.node())
        self._is_silent = False

    def is_silent(self) -> bool:
        if self.pushed.forget_timed_out() or self.polled.forget_timed_out():
            self._is_silent = True
        return self._is_silent

    async def wait_response(self, call: Call[QueueMachine]) -> None:
        """Waits until the client sends a frame. Raises like `Call.wait_response`."""
        await call.wait_response()
        self._is_silent = False


def connection_of(call: Call[QueueMachine]) -> ConsumerConnection:
    """Raises ApiError if the call's protocol has no lasting connection."""
    connection = call.connection_state.get(ConsumerConnection)
    if connection is None:
        connection = ConsumerConnection(call)
        call.on_disconnect(partial(local_queues(call.context).abandoned.start_grace_period, connection.pushed))
        call.connection_state[ConsumerConnection] = connection
    return connection
