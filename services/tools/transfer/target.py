"""Gives `import` and `export` access to the cache of a cluster: its nodes, its limits and a copy of its keys."""

import asyncio
import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from itertools import compress
from typing import Any
from urllib.parse import urlsplit

from mufakat._connection.ca_file import ca_file_of
from mufakat_cli.connection import Cluster
from mufakat_cli.errors import UnknownOutcome
from mufakat_cli.site import Site
from mufakat_server.common.settings.parsers import parse_address
from mufakat_server.services.cache import GROUP
from mufakat_server.services.tools.launcher.access import Access
from mufakat_server.services.tools.launcher.errors import ClusterError, NoCluster, UsageError
from mufakat_server.services.tools.launcher.node_client import NodeClient
from mufakat_server.services.tools.launcher.recovery.backups import download_backup
from mufakat_server.services.tools.launcher.recovery.temporary_files import temporary_folder

from .capacity import Capacity
from .link import Endpoint
from .snapshot import Snapshot

#: An operation is repeated for this long without success, which covers an election and the restart of a node.
PATIENCE_SECONDS = 60.0
PAUSE_SECONDS = 0.25


def attempts(seconds: float) -> Iterator[int]:
    """Yields the numbers of the attempts at an operation, with pauses between them, for about this time."""
    deadline, number = time.monotonic() + seconds, 0
    # One slow attempt must not use up the time of all others.
    while time.monotonic() < deadline or number < 3:
        yield number
        number += 1
        time.sleep(PAUSE_SECONDS)


class Target:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        #: The URLs of the cache nodes, the URLs to try, and the Redis addresses with the leader first.
        self._cache_urls: list[str] = []
        self._urls: list[str] = []
        self._redis_addresses: list[str] = []
        #: The advertised URLs that lead to another cluster.
        self._foreign_urls: list[str] = []
        cluster.finish(self._find_nodes())
        # This request fails early if the token lacks the admin role, or the cache has no leader.
        self.capacity()

    async def _find_nodes(self) -> None:
        async with Site(self._cluster.connection_info) as site:
            view = await site.fetch_view()
            advertised = site.addresses_of(GROUP)
            verdicts = await asyncio.gather(*map(site.is_foreign, advertised))
        self._foreign_urls = [*compress(advertised, verdicts)]
        self._cache_urls = [url for url in advertised if url not in self._foreign_urls]
        # The user's addresses may be the only reachable ones, for example behind a proxy.
        self._urls = [*dict.fromkeys((*self._cluster.connection_info.addresses, *self._cache_urls))]
        nodes = [each for each in view.reports.values() if GROUP in each.groups]
        nodes.sort(key=lambda node: node.groups[GROUP].role != "leader")
        self._redis_addresses = [node.redis for node in nodes if node.redis]

    def redis_endpoints(self) -> list[Endpoint]:
        # The Redis protocol has no cluster id. Its addresses are on the same hosts, so they are not safe either.
        if self._foreign_urls:
            raise ClusterError(
                f"The cluster advertises {self._foreign_urls[0]}, which leads to another cluster from here. Correct "
                "MUFAKAT_SITE and MUFAKAT_REDIS_SITE, or run the command on the cluster's host."
            )
        if not self._redis_addresses:
            raise ClusterError("No cache node has a Redis port. Set MUFAKAT_REDIS_PORT, and restart the nodes.")
        info = self._cluster.connection_info
        is_encrypted = info.addresses[0].startswith("https:")
        trust = ca_file_of(info.ca)
        tls = (trust.context() if trust else ssl.create_default_context()) if is_encrypted else None
        credentials = (info.token.encode(),) if info.token else ()
        return [Endpoint(*parse_address(each), tls, credentials) for each in self._redis_addresses]

    def capacity(self) -> Capacity:
        limits = self._ask("admin.limits", changes=False, group=GROUP)["groups"][GROUP]
        policy = self._cluster.read("cache.eviction")["policy"]
        return Capacity(policy, int(limits["lines_max"]["value"]), int(limits["bytes_max"]["value"]))

    def configure(self, capacity: Capacity) -> None:
        # The limits come first, because the new policy may evict keys at the old limits.
        limits = {"lines_max": capacity.lines_max, "bytes_max": capacity.bytes_max}
        for operation, fields in (
            ("admin.set_limits", {"group": GROUP, "limits": limits}),
            ("cache.set_eviction", {"policy": capacity.policy}),
        ):
            if not (response := self._ask(operation, changes=True, **fields))["ok"]:
                raise ClusterError(response["detail"], response)

    def _ask(self, operation: str, *, changes: bool, **fields: Any) -> dict[str, Any]:
        """Tries the nodes in turn. The library sends `admin` operations to any node, even one without the cache."""
        info = self._cluster.connection_info
        for url in self._urls:
            with Cluster((url,), info.token, info.ca) as node, suppress(NoCluster, UnknownOutcome):
                try:
                    return node.ask(operation, changes=changes, **fields)
                except UsageError:
                    if url in self._cache_urls:
                        raise
        raise NoCluster("No cache node can be reached, or the cache has no leader. `mufakat status` shows why.")

    def snapshot(self) -> Snapshot:
        """Returns the keys of the cache at one moment, after every write that was acknowledged before the call."""
        info = self._cluster.connection_info
        with ExitStack() as stack:
            try:
                folder = stack.enter_context(temporary_folder())
            except OSError as error:
                raise ClusterError("No folder can hold a copy of the cache. Set TMPDIR to a writable one.") from error
            for _ in attempts(PATIENCE_SECONDS):
                problems = []
                for url in map(urlsplit, self._urls):
                    is_encrypted = url.scheme == "https"
                    address = url.hostname or "", url.port or (443 if is_encrypted else 80)
                    access = Access(info.token, is_encrypted, info.ca or "")
                    try:
                        backup = download_backup(NodeClient(address, access), GROUP, folder / GROUP)
                    except ClusterError as error:
                        problems.append(str(error))
                    else:
                        return Snapshot(backup)
        raise NoCluster(f"No node has sent a copy of the cache. {' '.join(problems)}")
