"""Reads how full the cache is, so that a benchmark makes it evict nothing.

No write can forbid an eviction, so the benchmark keeps a wide margin to the limits.
"""

from msgspec import Struct

from ..advice import suggest
from ..errors import CommandFailed
from .sender import Sender

#: With the benchmark's keys, the cache may use this share of each limit at the start, and during the run. Both are
#: below 7/8, where the cache begins to reject the values that it cannot evict.
START_SHARE_MAX = 0.75
RUN_SHARE_MAX = 0.85
#: Bytes that each cache entry needs in addition to its key and value, rounded up.
LINE_OVERHEAD_BYTES = 400


class Usage(Struct):
    """The usage and the limits of the cache."""

    lines: int
    lines_max: int
    bytes: int
    bytes_max: int


async def check_room(sender: Sender, *, lines: int, line_bytes: int, share_max: float) -> None:
    """Checks that the cache has room for more lines, each with `line_bytes` of key and value.

    Raises:
        CommandFailed: the cache is too full.
        RequestFailed: the cache did not respond.
    """
    usage = await sender.ask("cache.eviction", {}, Usage)
    for name, used, added, limit in (
        ("lines_max", usage.lines, lines, usage.lines_max),
        ("bytes_max", usage.bytes, lines * (line_bytes + LINE_OVERHEAD_BYTES), usage.bytes_max),
    ):
        if used + added > share_max * limit:
            needed = f", and the benchmark needs {added:,} more" if added else ""
            raise CommandFailed(
                f"The cache uses {used:,} of its `{name}` of {limit:,}{needed}. Above {share_max:.0%}, the "
                "benchmark could cause evictions. Raise the limit, lower --clients or --size, or run "
                f"{suggest('bench', 'lock', 'queue')}."
            )
