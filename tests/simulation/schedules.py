"""A schedule that every run of queues has: one message a second, through all that happens. In the end there was one
for each due time.

The judge believes nothing of what is counted about the schedule: it knows the first due time and the last, and how
many messages its queue ever had.
"""

from __future__ import annotations

import asyncio
from datetime import datetime
from typing import TYPE_CHECKING, Any

from tests.simulation.client import Client, NotDone, Unknown

if TYPE_CHECKING:
    from tests.simulation.run import Run

NAME, QUEUE, EVERY_S = "each second", "seconds", 1
SAID = {"name": NAME, "queue": QUEUE, "payload": 1, "every": EVERY_S, "missed": "all"}
#: So late at most a message comes once all is healed.
LATE_S = 5.0


class ScheduleClient(Client):
    """It says the same schedule again and again, as a program does at each start."""

    def __init__(self, run: Run, name: str) -> None:
        super().__init__(run, name)
        #: When the first message was due; None: nobody knows whether there is a schedule.
        self.first_due: datetime | None = None

    async def act(self) -> None:
        await asyncio.sleep(self.random.random() * EVERY_S)
        # With one key until it is told, it is one schedule from the beginning.
        key = "the first" if self.first_due is None else self.new_key()
        told = await self.settle("/queue/schedule", SAID, key=key)
        if self.first_due is None:
            self.first_due = datetime.fromisoformat(told["next_due"])

    async def is_kept(self) -> bool:
        """Whether each due time had its message; then the schedule ends."""
        if self.first_due is None:
            await self.act()
            return False
        try:
            before = await self._row()
            stats = await self.ask_get(f"/queue/stats?queue={QUEUE}")
            after = await self._row()
        except (NotDone, Unknown):
            return False
        if before != after or not before.get("last_due"):
            return False
        last_due = datetime.fromisoformat(before["last_due"])
        expected = (last_due - self.first_due).total_seconds() / EVERY_S + 1
        # Where one clock is a minute ahead, others begin anew behind it.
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
        """How far the wall clocks differ. A schedule that was created by the latest one starts that much later."""
        latest_us = max(node.here.outside.wall_us() for node in self.world.nodes.values() if node.here)
        return latest_us / 1_000_000 - self._now_s()

    def _now_s(self) -> float:
        """What the clock shows that is furthest behind."""
        return min(node.here.outside.wall_us() for node in self.world.nodes.values() if node.here) / 1_000_000
