"""Implements Pub/Sub for the Redis Sentinel channels, which announce failovers. No other channels exist.

A subscription to any other channel is rejected, so that no client waits for messages that will never arrive.
"""

from mufakat_server.services.redis.patterns import glob
from mufakat_server.services.redis.replies import Push, RedisError
from mufakat_server.services.redis.session import Session
from mufakat_server.services.redis.table import Arguments
from mufakat_server.services.redis.unsupported import unsupported_message

#: Maximum number of patterns per client, and maximum length of a pattern.
PATTERNS_MAX = 100
PATTERN_BYTES_MAX = 100

SWITCHED, DOWN, UP = b"+switch-master", b"+sdown", b"-sdown"
#: The three channels above, plus other Sentinel channels that client libraries subscribe to.
CHANNELS = frozenset(
    b"""
    +switch-master switch-master +sdown -sdown +odown -odown +slave +sentinel +role-change +convert-to-slave
    +elected-leader +reset-master +slave-reconf-done +replica-reconf-done fix-slave-config failover-end
    failover-end-for-timeout
    """.split()
)


def check_channels(channels: Arguments) -> None:
    """Raises `RedisError` if a channel is not a Sentinel channel."""
    if not CHANNELS.issuperset(channels):
        raise RedisError(f"ERR {unsupported_message('PUBSUB')}")


def check_patterns(patterns: Arguments) -> None:
    """Raises `RedisError` if there are too many patterns, or if a pattern is too long or matches no channel."""
    if len(patterns) > PATTERNS_MAX:
        raise RedisError(f"ERR at most {PATTERNS_MAX} patterns can be subscribed to")
    for pattern in patterns:
        if len(pattern) > PATTERN_BYTES_MAX or not any(map(glob(pattern).fullmatch, CHANNELS)):
            raise RedisError(f"ERR {unsupported_message('PUBSUB')}")


class Channels:
    def __init__(self) -> None:
        self._subscribers: set[Session] = set()

    def join(self, session: Session) -> None:
        """Starts sending the messages for `session.channels` and `session.patterns` to the client."""
        self._subscribers.add(session)

    def leave(self, session: Session) -> None:
        """Removes all subscriptions of the client."""
        session.channels.clear()
        session.patterns.clear()
        self._subscribers.discard(session)

    def publish(self, channel: bytes, text: bytes) -> None:
        for session in tuple(self._subscribers):
            if channel in session.channels:
                session.connection.push(Push([b"message", channel, text]))
            for pattern in sorted(session.patterns):
                if glob(pattern).fullmatch(channel):
                    session.connection.push(Push([b"pmessage", pattern, channel, text]))
