"""Lists the keys of the cache as of one log index, for commands such as Redis's `KEYS` and `SCAN`.

A listing reads this node's replica after a linearizable read. It returns only after the index of that state is
released. So no node can still serve a key that the listing omits, or a value that is older than the listing.
"""

import asyncio
from collections.abc import Callable, Iterable
from math import inf

from mufakat_server.services.base.api.call import Call

from .local.parts import local_cache
from .reading import barrier, wait_released, wait_settled
from .replicated.line import Line, Transition
from .replicated.machine import CacheMachine
from .replicated.store import TRANSITION_TOPIC, LineStore

#: Returns the next keys after the given key, in sorted order. An empty page is the last one.
Pages = Callable[[LineStore, str], list[str]]


class KeyScan:
    """One listing. Its methods raise `RaftError` if the group has no leader."""

    def __init__(self, call: Call[CacheMachine]) -> None:
        self._call = call
        self._node = call.node()
        self._coherence = local_cache(call.context).coherence
        #: No node serves the lines that had expired at this cluster time. Set when the listing meets such a line.
        self._time_ms = -inf

    async def page(self, find: Callable[[LineStore], list[str]]) -> list[Line]:
        """Returns the lines of the keys that `find` selects. `find` may be called twice."""
        await self._call.linearizable()
        lines = self._lines(await self._find(find))
        await wait_released(self._call, self._node.applied_index())
        return lines

    async def collect(self, pages: Pages, is_wanted: Callable[[str], bool], count_max: int) -> list[str] | None:
        """Returns the wanted keys of all pages in sorted order, or None if there are more than `count_max`.

        Other requests run between two pages. The listing follows their changes, so it shows the state at its end.
        """
        store, after = (await self._call.linearizable()).store, ""
        found: dict[str, None] = {}

        def follow(transitions: Iterable[Transition]) -> None:
            for transition in transitions:
                if not transition.version_after:
                    found.pop(transition.key, None)
                elif not transition.version_before and is_wanted(transition.key):
                    found[transition.key] = None

        def next_page(current: LineStore) -> list[str]:
            nonlocal store, after
            if current is not store:
                # Start again after a snapshot, which does not show the keys that it has changed.
                store, after = current, ""
                found.clear()
            return pages(store, after)

        unsubscribe = self._node.subscribe(TRANSITION_TOPIC, follow)
        try:
            while keys := await self._find(next_page):
                found.update({line.key: None for line in self._lines(filter(is_wanted, keys))})
                if len(found) > count_max:
                    return None
                after = keys[-1]
                await asyncio.sleep(0)
        finally:
            unsubscribe()
        keys = [line.key for line in self._lines(found)] if store.has_invalidated_lines() else [*found]
        await wait_released(self._call, self._node.applied_index())
        return sorted(keys)

    async def _find(self, find: Callable[[LineStore], list[str]]) -> list[str]:
        """Calls `find`. If a key seems to have expired, lets the log confirm the time and calls `find` again."""
        await wait_settled(self._call)
        store, now_ms = self._coherence.store, self._node.cluster_time_ms()
        keys = find(store)
        if self._time_ms > -inf or all(store.line_at(key, now_ms) for key in keys):
            return keys
        self._time_ms = await barrier(self._call)
        await wait_settled(self._call)
        return find(self._coherence.store)

    def _lines(self, keys: Iterable[str]) -> list[Line]:
        line_at = self._coherence.store.line_at
        return [line for key in keys if (line := line_at(key, self._time_ms)) is not None]
