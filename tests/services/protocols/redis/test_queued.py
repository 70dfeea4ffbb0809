"""Tests the size limit of a transaction."""

import pytest
from msgspec.structs import replace

from mufakat_server.services.cache.request_limits import limits_of
from mufakat_server.services.protocols.redis.resp.replies import RedisError
from mufakat_server.services.protocols.redis.session import QueuedSize


@pytest.mark.parametrize(("command", "count"), [(b"SET k v NX EX 1", 100), (b"GET " + b"k" * 97, 10), (b"PING", 225)])
async def test_a_transaction_is_limited_in_bytes_and_in_words(redis, command, count):
    limits = replace(limits_of(redis.cluster.hosts["node1"]), items=100, command_bytes=1_000)
    queued, words = QueuedSize(), command.split()
    for _ in range(count):
        queued.add(words, limits)

    with pytest.raises(RedisError, match=r"the limit is 1000 \(raise MUFAKAT_CACHE_COMMAND_BYTES_MAX"):
        queued.add(words, limits)
