"""Makes a sync client send its calls from the caller's own thread."""

from unittest.mock import patch

from mufakat._connection.blocking_pool import CALLS_MIN
from tests.cluster.tools import wait_until


def pool_of(client):
    return client._client.unbound_calls.nodes.pool_of("cache")


def warm_up(client):
    for _ in range(1 + CALLS_MIN):
        client.cache().get("warm-up")
    wait_until(lambda: pool_of(client)._idle)


def without_the_loop(client):
    """Fails each call that needs the client's event loop."""
    return patch.object(client._portal, "begin", side_effect=AssertionError("this call used the event loop"))
