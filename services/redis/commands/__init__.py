"""Implements the Redis commands. Importing this package registers them in `services.redis.table`."""

# Importing a module registers its commands, so the names are unused. `fmt: skip` keeps the list compact.
from mufakat_server.services.redis.commands import (  # noqa: F401, I001
    bitmaps, connections, discovery, hashes, keys, keyspace, lists, pubsub, scripts, sets, sorted_algebra,
    sorted_ranges, sorted_sets, sorting, stream_groups, stream_info, stream_reads, streams, strings, transactions,
)  # fmt: skip
