"""Fetches payloads from peers, and checks each one against its reference."""

import asyncio
from collections.abc import Iterable
from typing import NamedTuple

from ..core.types import NodeId
from ..payload_refs import Listed, in_groups, ref_of
from ..peer_messages import FETCH_BYTES_MAX, Transport


class Fetched(NamedTuple):
    #: The payloads that a peer has supplied, by key.
    found: dict[int, bytes]
    #: The peer and the key of each reply that reported a payload as missing or damaged.
    unreadable: set[tuple[NodeId, int]]


class Sources:
    """The peers that one read, or one attempt to copy or restore payloads, asks in order.

    A peer is dropped when a request to it fails. Otherwise a frozen peer would cost one timeout for each file.
    """

    def __init__(self, transport: Transport, peers: Iterable[NodeId], timeout_s: float | None = None) -> None:
        self._transport = transport
        self._peers = list(peers)
        self._timeout_s = timeout_s

    async def fetch(self, listed: Iterable[Listed]) -> Fetched:
        fetched, wanted = Fetched({}, set()), list(listed)
        for peer in tuple(self._peers):
            try:
                for group in in_groups(wanted, FETCH_BYTES_MAX):
                    await self._ask(peer, group, fetched)
            except (ConnectionError, TimeoutError):
                self._peers.remove(peer)
            wanted = [each for each in wanted if each[0] not in fetched.found]
        return fetched

    async def _ask(self, peer: NodeId, group: list[Listed], fetched: Fetched) -> None:
        async with asyncio.timeout(self._timeout_s):
            answers = await self._transport.fetch_payloads(peer, group)
        for (key, ref), data in zip(group, answers, strict=False):
            if data is None:
                fetched.unreadable.add((peer, key))
            elif ref_of(data) == ref:
                fetched.found[key] = data
