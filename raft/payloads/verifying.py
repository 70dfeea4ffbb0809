"""Reads the payload files slowly in the background, so that damage is found while another node still has a copy.

`raft.payloads.reading` restores the payloads that are found damaged. The node's pulse starts each step, so the
verification needs no timer.
"""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from mufakat_server.common.telemetry.logs import get_logger

from ..core.raft import RaftCore
from ..payload_refs import Listed, bytes_of, in_groups
from ..runtime.disk_tasks import DiskTasks
from ..storage import DiskFull
from ..storage.disk_queue import DiskQueue
from ..storage.errors import OutOfResources
from ..storage.payloads import Payloads
from .keeper import PayloadKeeper

#: One step reads at most this many bytes of payloads, or one larger payload. Snapshots wait for a running step.
STEP_BYTES_MAX = 1 << 20
BYTES_PER_SECOND_MAX = 1 << 20
#: The pause between the start of the node and the first pass over all files, and the pause after each pass.
FIRST_PAUSE_MS = 60_000
PASS_PAUSE_MS = 600_000

logger = get_logger("raft.payloads")


class _Step(NamedTuple):
    read_bytes: int
    #: The name of the file that this step has replaced because its index was damaged, or "".
    replaced: str = ""


def _maybe_check(files: Payloads, listed: list[Listed]) -> bool:
    """Returns False if a file cannot be opened now. That is no damage, and a repair would fail and stop the node."""
    try:
        files.check(listed, is_strict=True)
    except OutOfResources:
        return False
    return True


def _steps(files: Payloads) -> Iterator[_Step]:
    """Performs one pass. Advance it on the snapshot thread. Newer files wait for the next pass."""
    number, last_number = 0, files.last_number
    while (file := files.next_used_file(number)) is not None and file.number <= last_number:
        number = file.number
        with suppress(DiskFull, OutOfResources):  # The next pass tries again.
            if files.maybe_replace(file):
                yield _Step(file.size, file.path.name)
        for group in in_groups(file.listed_used(), STEP_BYTES_MAX):
            while not _maybe_check(files, group):
                yield _Step(0)
            yield _Step(bytes_of(group))


class PayloadVerifier:
    def __init__(
        self, group: str, core: RaftCore, disk: DiskQueue, files: Payloads, keeper: PayloadKeeper, tasks: DiskTasks
    ) -> None:
        self._group = group
        self._core = core
        self._disk = disk
        self._files = files
        self._keeper = keeper
        self._tasks = tasks
        self._steps = _steps(files)
        self._task: asyncio.Task[None] | None = None
        #: The earliest time of the next step.
        self._due_ms = self._core.now_ms + FIRST_PAUSE_MS
        #: The bytes that were read since the node started.
        self.verified_bytes = 0

    def on_pulse(self) -> None:
        """Starts the next step if it is due."""
        if self._files.used_bytes and self._core.now_ms >= self._due_ms and self._task is None:
            self._task = self._tasks.start("verify payloads", self._step())

    async def _step(self) -> None:
        step = await self._disk.run_aside(partial(next, self._steps, None))
        self._task = None
        if step is None:
            self._steps, self._due_ms = _steps(self._files), self._core.now_ms + PASS_PAUSE_MS
            return
        self.verified_bytes += step.read_bytes
        self._due_ms = self._core.now_ms + 1000 * step.read_bytes // BYTES_PER_SECOND_MAX
        if step.replaced:
            logger.warning("a payload file with a damaged index was replaced", group=self._group, file=step.replaced)
            self._keeper.on_garbage()
