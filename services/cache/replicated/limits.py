"""Defines the replicated limits of the cache (see `services.base.replicated.limits`). A line is a key with its value.

Eviction is part of applying the log, so all replicas must use the same limits. The number of lines that a node
serves from its own memory is a separate, local setting (`services.cache.local.lines`).
"""

from mufakat_server.services.base.replicated.limits import Limit

#: Measured memory overhead per line, excluding key, value and tags: the object, its deadline and its table slots.
LINE_OVERHEAD_BYTES = 350
#: Overhead per tag on a line, and per distinct tag.
LINE_TAG_OVERHEAD_BYTES = 64
TAG_OVERHEAD_BYTES = 640
#: Overhead per Redis collection (such as a hash or a list), and per element of a collection.
COLLECTION_OVERHEAD_BYTES = 200
ELEMENT_OVERHEAD_BYTES = 12

LIMITS = (
    Limit(
        "lines_max",
        1_000_000,
        1,
        100_000_000,
        "Cache lines, which are keys with their values. Adding more evicts the least recently used line that the "
        "policy allows. If there is none, the write is rejected.",
        "evicts",
    ),
    Limit(
        "bytes_max",
        256 << 20,
        1 << 20,
        1 << 40,
        "Bytes of keys, values and tags, plus 350 per line, 64 per tag on a line, 640 per distinct tag, 200 per "
        "Redis collection and 12 per element.",
        "evicts",
    ),
    Limit(
        "fill_leases_max",
        100_000,
        0,
        10_000_000,
        "Fill leases of missing keys. A lease counts once more for each KiB of its key.",
    ),
)
