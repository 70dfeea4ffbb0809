"""Runs a schedule of one message per second during faults, and checks that each due time produced one message.

The check does not trust the counters of the schedule. It uses the first and the last due time, and the total number
of messages that were enqueued.
"""

from __future__ import annotations

import asyncio
from datetime import datetime
from typing import TYPE_CHECKING, Any

from tests.simulation.clients.client import Client, NotDone, Unknown

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

NAME, QUEUE, EVERY_S = "each second", "seconds", 1
SAID = {"name": NAME, "queue": QUEUE, "payload": 1, "every": EVERY_S, "missed": "all"}
#: Longest allowed delay of a scheduled message after all faults are healed.
LATE_S = 5.0


class ScheduleClient(Client):
    """Declares the same schedule repeatedly, as an application does at each start."""

    def __init__(self, run: Run, name: str) -> None:
        super().__init__(run, name)
        #: The first due time. None until the creation of the schedule is confirmed.
        self.first_due: datetime | None = None

    async def act(self) -> None:
        await asyncio.sleep(self.random.random() * EVERY_S)
        # Use one idempotency key until the first response, so that it reports the original first due time.
        key = "the first" if self.first_due is None else self.new_key()
        told = await self.settle("/queue/schedule", SAID, key=key)
        if self.first_due is None:
            self.first_due = datetime.fromisoformat(told["next_due"])

    async def is_kept(self) -> bool:
        """Returns True and removes the schedule once it has caught up. Fails the run on a wrong message count."""
        if self.first_due is None:
            await self.act()
            return False
        try:
            before = await self._row()
            stats = await self.ask_get(f"/queue/stats?queue={QUEUE}")
            after = await self._row()
        except NotDone, Unknown:
            return False
        if before != after or not before.get("last_due"):
            return False
        last_due = datetime.fromisoformat(before["last_due"])
        expected = (last_due - self.first_due).total_seconds() / EVERY_S + 1
        # If a leader's clock was a minute ahead, the next leader resumes the schedule at an earlier time.
        if stats["enqueued_total"] != expected and "clock_jumps" not in self.run.plan.faults:
            shown = f"{expected:.0f} due times from {self.first_due} to {last_due}"
            self.run.fail(f"{stats['enqueued_total']} messages for {shown}: {before}")
        if self._now_s() - last_due.timestamp() > LATE_S:
            return False
        self.world.count("queue: each due time had its message")
        await self.settle("/queue/unschedule", {"name": NAME}, key="the last")
        return True

    async def _row(self) -> dict[str, Any]:
        rows = (await self.ask_get("/queue/schedules"))["schedules"]
        if not rows:
            self.run.fail(f"the schedule `{NAME}` is gone")
        return dict(*rows)

    def clock_spread_s(self) -> float:
        """Returns the spread of the wall clocks. A schedule created by the fastest clock starts that much later."""
        latest_us = max(node.context.environment.wall_us() for node in self.world.nodes.values() if node.context)
        return latest_us / 1_000_000 - self._now_s()

    def _now_s(self) -> float:
        """Returns the time of the wall clock that is furthest behind."""
        return (
            min(node.context.environment.wall_us() for node in self.world.nodes.values() if node.context) / 1_000_000
        )
