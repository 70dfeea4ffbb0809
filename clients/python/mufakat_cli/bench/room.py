"""Reads how full the cache is, so that a benchmark makes it evict nothing.

No write can forbid an eviction, so the benchmark keeps a wide margin to the limits.
"""

import re
from collections.abc import Mapping
from contextlib import suppress

from aiohttp import ClientError, ClientTimeout
from msgspec import Struct

from mufakat import Refused
from mufakat._connection.ca_file import ca_file_of
from mufakat._connection.link import why
from mufakat._connection.sessions import open_session

from ..advice import suggest
from ..connection import TIMEOUT_SECONDS, ConnectionInfo
from ..errors import CommandFailed
from .sender import RequestFailed, Sender

#: With the benchmark's keys, the cache may use this share of each limit at the start, and during the run. Both are
#: below 7/8, where the cache begins to reject the values that it cannot evict.
START_SHARE_MAX = 0.75
RUN_SHARE_MAX = 0.85
#: Bytes that each cache entry needs in addition to its key and value, rounded up.
LINE_OVERHEAD_BYTES = 400

_SAMPLE = re.compile(r'^mufakat_limit(_used)?\{(?=.*group="cache").*limit="(lines|bytes)_max".*\} (\S+)$', re.M)


class Usage(Struct):
    """The usage and the limits of the cache. Older nodes leave them out of `cache.eviction`."""

    lines: int = 0
    lines_max: int = 0
    bytes: int = 0
    bytes_max: int = 0


async def check_room(sender: Sender, info: ConnectionInfo, *, lines: int, line_bytes: int, share_max: float) -> None:
    """Checks that the cache has room for more lines, each with `line_bytes` of key and value.

    Raises:
        CommandFailed: the cache is too full, or its usage is not available.
        RequestFailed: the cache did not respond.
    """
    usage = await _read(sender, info)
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


async def _read(sender: Sender, info: ConnectionInfo) -> Usage:
    usage = Usage()
    # An older node rejects the operation. If the token is the cause, the metrics are rejected, too.
    with suppress(Refused):
        usage = await sender.ask("cache.eviction", {}, Usage)
    if not usage.lines_max:
        usage = Usage(**_limits_in(await _metrics(sender, info)))
    if not (usage.lines_max and usage.bytes_max):
        raise CommandFailed(
            "The nodes do not show how full the cache is, so the benchmark could cause evictions. Upgrade them, "
            f"use a token without prefixes, or run {suggest('bench', 'lock', 'queue')}."
        )
    return usage


async def _metrics(sender: Sender, info: ConnectionInfo) -> str:
    """Returns the metrics of a cache node, or an empty string if the token may not read them."""
    url = f"{(await sender.link('cache')).address}/metrics"
    headers = {"Accept": "text/plain"}
    if info.token is not None:
        headers["Authorization"] = f"Bearer {info.token}"
    try:
        async with (
            open_session(ca_file_of(info.ca)) as session,
            session.get(url, headers=headers, timeout=ClientTimeout(TIMEOUT_SECONDS)) as response,
        ):
            if response.status >= 500:
                raise RequestFailed(f"{url} responded with status {response.status}.")
            return await response.text() if response.status == 200 else ""
    except (OSError, ClientError) as error:
        raise RequestFailed(f"{url}: {why(error)}") from None


def _limits_in(metrics: str) -> Mapping[str, int]:
    """Returns the fields of `Usage`, or nothing if one is missing."""
    found = {name if is_used else f"{name}_max": int(float(text)) for is_used, name, text in _SAMPLE.findall(metrics)}
    return found if len(found) == len(Usage.__struct_fields__) else {}
