"""The settings and limits of the soak test's nodes. They are small, so that logs and tables fill early."""

from bench.nodes import Nodes
from tests.chaos.faults import ask

GROUPS = ("lock", "queue", "cache")
SETTINGS = {
    "MUFAKAT_ALLOW_PARTITIONS": "true",
    "MUFAKAT_BOOTSTRAP": "all",
    "MUFAKAT_REPLACE_EMPTY": "true",
    # The programs read too slowly for the default. With this value, nodes both enter and leave the sharers.
    "MUFAKAT_CACHE_SHARING_READS_MIN": "20",
    # With the default sizes, the log of the locks would not even fill its first file in an hour.
    "MUFAKAT_SNAPSHOT_ENTRIES": "10000",
    "MUFAKAT_SNAPSHOT_BYTES": str(32 << 20),
    "MUFAKAT_LOG_RETAINED_BYTES_MAX": str(2 << 20),
    "MUFAKAT_WAL_SEGMENT_BYTES": str(2 << 20),
}
#: The programs fill a cache of this size within three minutes.
CACHE_BYTES = 64 << 20
#: Older idempotency keys move to the archive. The default table never fills, so its size would follow the
#: speed of the host.
RECENT_KEYS = 15_000


async def set_limits(nodes: Nodes, recent_keys: int = RECENT_KEYS) -> None:
    assert await ask(nodes, 0, "/admin/limits", {"group": "cache", "limits": {"bytes_max": CACHE_BYTES}})
    for group in GROUPS:
        assert await ask(nodes, 0, "/admin/limits", {"group": group, "limits": {"idempotency_keys_max": recent_keys}})
