"""Keeps a summary of the recent elections in the data directory, so that a restarted node still reports them.

Each kill of a leader would otherwise erase one witness, and `mufakat doctor` would miss a series of them. The file is
only a diagnostic aid. It is not synced, and any error in it is ignored.
"""

import asyncio
import contextlib
from pathlib import Path

import msgspec

from mufakat_server.common.timers import aligned
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.node.operator_state import EarlierElection

ELECTIONS_NAME = "ELECTIONS"
#: Number of elections that are kept for each group.
KEPT_MAX = 50
#: Interval between checks for new elections. The other witnesses make up for a node that is killed before its check.
CHECK_SECONDS = 1.0

#: The elections of each group, oldest first.
Summaries = dict[str, list[EarlierElection]]


class ElectionFile:
    """Reads the file at its creation."""

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / ELECTIONS_NAME
        self._context: NodeContext | None = None
        self._kept: Summaries = {}
        with contextlib.suppress(OSError, ValueError, msgspec.DecodeError, RecursionError):
            self._kept = msgspec.json.decode(self._path.read_bytes(), type=Summaries)
        #: By group: the last term that this node has added since its start.
        self._added_terms: dict[str, int] = {}

    def attach(self, context: NodeContext) -> None:
        """Gives a starting node the elections of its earlier runs."""
        self._context, context.operator.earlier_elections = context, dict(self._kept)

    async def run(self) -> None:
        while True:
            await asyncio.sleep(aligned(CHECK_SECONDS))
            await self.save()

    async def save(self) -> None:
        """Writes the file if an election has ended since the last call."""
        if self._context is not None and self._add_new(self._context):
            with contextlib.suppress(OSError):
                await asyncio.to_thread(self._write, msgspec.json.encode(self._kept))

    def _write(self, content: bytes) -> None:
        self._path.touch(mode=0o600)
        self._path.write_bytes(content)

    def _add_new(self, context: NodeContext) -> bool:
        has_added = False
        for group, admin in context.admins.items():
            for record in admin.elections():
                # Without a previous leader, the election belongs to a start of the cluster, which is no fault.
                if record.over and record.previous_leader and record.term > self._added_terms.get(group, 0):
                    age_s = (context.environment.clock_ms() - record.began_ms) / 1000
                    began_at = round(context.environment.wall_us() / 1_000_000 - age_s, 3)
                    is_transfer = any(step.name == "transfer" for step in record.steps)
                    election = EarlierElection(record.term, began_at, is_transfer)
                    self._kept[group] = [*self._kept.get(group, ()), election][-KEPT_MAX:]
                    self._added_terms[group], has_added = record.term, True
        return has_added
