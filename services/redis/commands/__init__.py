"""Implements the Redis commands. Importing this package registers them in `services.redis.table`."""

# No name is used here: the import itself registers the commands. The formatter would put each name on its own line.
from mufakat_server.services.redis.commands import (  # noqa: F401, I001
    bitmaps, connections, discovery, hashes, keys, keyspace, lists, pubsub, scripts, sets, sorted_algebra,
    sorted_ranges, sorted_sets, sorting, stream_groups, stream_info, stream_reads, streams, strings, transactions,
)  # fmt: skip
