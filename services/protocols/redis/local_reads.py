"""Runs Redis commands that change nothing on this node's replica, without sending them to the leader."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from mufakat_server.raft.requests.deadlines import ENDLESS
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache import GROUP
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.reading import Row, read_rows, wait_released

from .staging.call import RedisCall
from .staging.changes import StagedChanges
from .staging.long_runs import LongRun, NeedsLongRun
from .staging.types import Listing, RowNotRead
from .views import Views
from .writes.batch import Batch, Job, Verdict
from .writes.messages import CommandRequest, outcomes_of
from .writes.pending import OnDone


class LocalReads:
    """The methods may raise the errors of `Call.replicate`."""

    def __init__(self, context: NodeContext, views: Views) -> None:
        self._context = context
        self._node = context.nodes[GROUP]
        self._views = views
        self._call = RedisCall(context, "")
        #: Lets only one long run proceed at a time.
        self._long_run = asyncio.Lock()

    async def read(self, names: Sequence[str], run: Callable[[StagedChanges], Any]) -> tuple[Any, Mapping[str, int]]:
        """Reads the keys, which this node then caches, and runs a command that reads only these keys. Returns its
        reply and the versions that it read. Raises its error or `RowNotRead`."""
        if self._context.starting:
            await self._context.wait_started(GROUP, ENDLESS)
        rows = await read_rows(self._call, names)

        def find(name: str) -> Row | None:
            if name not in rows:
                raise RowNotRead
            return rows[name]

        staged = self._views.open(find, is_partial=True)
        try:
            return run(staged), staged.versions
        except NeedsLongRun:
            staged.begin()
        async with self._long_run:
            staged.long_run = LongRun()
            return await staged.long_run.run(partial(run, staged)), staged.versions

    async def run(self, request: CommandRequest, on_done: OnDone | None) -> list[Any] | None:
        """Runs a request on the whole replica and returns its outcomes. Returns None if the leader must run it.
        That applies to a request that writes, takes long, or reads a dead or unsettled line."""
        await self._context.wait_started(GROUP, ENDLESS)
        store = (await self._call.linearizable()).store

        def find(name: str) -> Row | None:
            line: Row | None = store.line_at(name, now_ms)
            if name in store.unsettled or (line is None and store.has(name)):
                raise RowNotRead
            return line

        def on_listing(listing: Listing) -> None:
            if store.unsettled:
                raise RowNotRead

        staged = self._views.open(find)
        # If `find` referred to `staged`, that cycle would keep the store in memory.
        now_ms = staged.now_ms
        staged.on_listing = on_listing
        batch = Batch(staged)
        if batch.add(Job(request)) is not Verdict.RAN or staged.changes or staged.messages or staged.loaded:
            return None
        local_cache(self._context).coherence.uses.record(map(store.row, staged.versions))
        await wait_released(self._call, self._node.applied_index())
        if on_done is not None:
            on_done(staged.versions, frozenset(), 0)
        return outcomes_of(batch.replies[0], (), is_transaction=request.is_transaction)
