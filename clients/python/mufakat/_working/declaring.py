"""The background tasks of `run` that keep the cluster's declared schedules equal to those of the code.

One task repeats the declarations. Another reports that the workers run, and what they declare. Only such reports
make the cluster delete a schedule, so a worker without any declaration sends them too. No error stops the workers.
"""

import asyncio
import logging
from collections.abc import Sequence
from itertools import batched
from typing import Any

from .._client.base import ClientBase
from .._connection.old_sentences import is_unknown_field
from .._consuming.source import NAMES_MAX, Source
from .._runtime.tasks import start_task
from ..errors import MufakatError, Refused
from .declarations import Declaration, served_by
from .handler import Handler

#: The interval of declarations and reports. The cluster counts each report as this much running time.
RENEW_SECONDS = 120.0
#: The pause after a declaration that no node has served.
RETRY_SECONDS = 15.0
#: The interval of reports while the workers' queues have no declared schedule.
IDLE_SECONDS = 3_600.0

TOO_OLD = "Some nodes are too old for declared schedules. Upgrade all of them."

logger: logging.Logger = logging.getLogger("mufakat")


async def keep_schedules(client: ClientBase, handlers: Sequence[Handler]) -> None:
    """Runs until it is cancelled."""
    declarations = [each for handler in handlers for each in handler.schedules]
    names = dict.fromkeys(name for each in handlers for name in each.source.names)
    sources = [Source(some) for some in batched(names, NAMES_MAX, strict=False)]
    sources += dict.fromkeys(Source(prefix=each.source.prefix) for each in handlers if each.source.prefix)
    async with asyncio.TaskGroup() as group:
        start_task(_Declarer(client).run(declarations), group=group, name="mufakat declares schedules")
        for source in sources:
            declared = [each.name for each in served_by(source, declarations)]
            start_task(_report(client, source, declared), group=group, name="mufakat reports its schedules")


class _Declarer:
    """Logs each problem once, and again only after the declaration has succeeded in between."""

    def __init__(self, client: ClientBase) -> None:
        self._client = client
        #: The name of a schedule, or "" for all of them -> the kind of its last problem.
        self._problems: dict[str, str] = {}

    async def run(self, declarations: Sequence[Declaration]) -> None:
        while declarations:
            try:
                for each in declarations:
                    await self._declare(each)
            except MufakatError as error:
                is_old = _is_too_old(error)
                if self._is_new("", "old" if is_old else "unavailable"):
                    text = "the worker cannot declare its schedules, and keeps trying: %s"
                    logger.warning(text, TOO_OLD if is_old else error)
                await asyncio.sleep(RENEW_SECONDS if is_old else RETRY_SECONDS)
            else:
                self._on_success("", "the worker can declare its schedules now")
                await asyncio.sleep(RENEW_SECONDS)

    async def _declare(self, declaration: Declaration) -> None:
        """Raises `MufakatError` if the other declarations would fail too."""
        name = declaration.name
        body = {**declaration.body, "name": name, "queue": declaration.queue, "declared": True}
        try:
            answer = await self._client.calls.ask("queue.schedule", body, final=("not_ready", "quota"))
        except MufakatError as error:
            if _is_too_old(error) or not (isinstance(error, Refused) or error.reason == "quota"):
                raise
            if self._is_new(name, error.reason):
                logger.warning("the schedule %r is refused, and the worker keeps trying: %s", name, error)
            return
        if answer["ok"]:
            self._on_success(name, f"the schedule {name!r} is declared now")
        elif self._is_new(name, answer["reason"]):
            logger.warning("the schedule %r keeps the definition of other workers, until they have stopped", name)

    def _is_new(self, subject: str, problem: str) -> bool:
        before, self._problems[subject] = self._problems.get(subject), problem
        return before != problem

    def _on_success(self, subject: str, text: str) -> None:
        if self._problems.pop(subject, None) is not None:
            logger.info("%s", text)


def _is_too_old(error: MufakatError) -> bool:
    # A write gets `not_ready` only if some node of the group is too old for it.
    return error.reason == "not_ready" or is_unknown_field("declared", error.detail)


async def _report(client: ClientBase, source: Source, declared: Sequence[str]) -> None:
    body: dict[str, Any] = {**source.fields, "declared": declared}
    pause_s = RENEW_SECONDS
    while True:
        await asyncio.sleep(pause_s)
        try:
            # The cluster counts no time twice, so the request needs no idempotency key.
            answer = await client.calls.ask("queue.schedule.prune", body, changes=False)
        except MufakatError as error:
            # A node of 0.5.0 refuses this. The consumers report an outage or a missing permission.
            logger.debug("the worker cannot report its schedules: %s", error)
            pause_s = IDLE_SECONDS if isinstance(error, Refused) else RENEW_SECONDS
            continue
        if answer["deleted"]:
            logger.info("deleted %d schedule(s) of %s that no worker declares", answer["deleted"], source)
        pause_s = RENEW_SECONDS if answer["remaining"] else IDLE_SECONDS
