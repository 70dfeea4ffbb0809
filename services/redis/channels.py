"""What clients subscribe to: the channels on which a Redis Sentinel tells who serves. There is no other publishing.

The rule of this file: a channel that nothing is ever told on is refused, so nobody waits for messages in vain.
"""

from mufakat_server.services.redis.patterns import glob
from mufakat_server.services.redis.replies import Push, RedisError
from mufakat_server.services.redis.session import Session
from mufakat_server.services.redis.table import Arguments
from mufakat_server.services.redis.unsupported import sentence_for

#: Patterns of one client, each as long as a channel may be.
PATTERNS_MAX = 100
PATTERN_BYTES_MAX = 100

SWITCHED, DOWN, UP = b"+switch-master", b"+sdown", b"-sdown"
#: Those, and what libraries subscribe to beside them.
CHANNELS = frozenset(
    b"""
    +switch-master switch-master +sdown -sdown +odown -odown +slave +sentinel +role-change +convert-to-slave
    +elected-leader +reset-master +slave-reconf-done +replica-reconf-done fix-slave-config failover-end
    failover-end-for-timeout
    """.split()
)


def check_channels(channels: Arguments) -> None:
    """Raises: RedisError: nothing is ever told on one of them."""
    if not CHANNELS.issuperset(channels):
        raise RedisError(f"ERR {sentence_for('PUBSUB')}")


def check_patterns(patterns: Arguments) -> None:
    """Raises: RedisError: there are too many, or one fits no channel."""
    if len(patterns) > PATTERNS_MAX:
        raise RedisError(f"ERR at most {PATTERNS_MAX} patterns can be subscribed to")
    for pattern in patterns:
        if len(pattern) > PATTERN_BYTES_MAX or not any(map(glob(pattern).fullmatch, CHANNELS)):
            raise RedisError(f"ERR {sentence_for('PUBSUB')}")


class Channels:
    """Who listens at one node."""

    def __init__(self) -> None:
        self._listening: set[Session] = set()

    def join(self, session: Session) -> None:
        """The client listens from now on, to `session.channels` and `session.patterns`."""
        self._listening.add(session)

    def leave(self, session: Session) -> None:
        """The client has gone, or listens to nothing any more."""
        session.channels.clear()
        session.patterns.clear()
        self._listening.discard(session)

    def tell(self, channel: bytes, text: bytes) -> None:
        for session in tuple(self._listening):
            if channel in session.channels:
                session.connection.tell(Push([b"message", channel, text]))
            for pattern in sorted(session.patterns):
                if glob(pattern).fullmatch(channel):
                    session.connection.tell(Push([b"pmessage", pattern, channel, text]))
