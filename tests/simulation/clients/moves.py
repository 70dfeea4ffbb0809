"""Moves messages between two queues during faults, and checks that each message finally exists exactly once.

The check does not trust the counters of the moves. It compares the sent messages with the contents of the queues.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import TYPE_CHECKING, Any

from mufakat_server.services.queue.replicated.model.limits import PEEK_MAX
from tests.simulation.clients.client import Client, NotDone, Unknown

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

QUEUES = ("here", "there")
PAUSE_S = 0.5
#: Probability that an action enqueues a message. Otherwise it starts a move.
PUT = 0.8
#: Move rates in messages per second. None means unlimited.
RATES = (None, 5, 50)


class MoveClient(Client):
    def __init__(self, run: Run, name: str) -> None:
        super().__init__(run, name)
        self.sent = 0
        #: Source queue by move id.
        self._begun: dict[str, str] = {}

    async def act(self) -> None:
        random = self.random
        await asyncio.sleep(random.random() * PAUSE_S)
        if random.random() < PUT:
            # All retries use the same idempotency key, so the message is enqueued once.
            body = {"queue": QUEUES[self.sent % 2], "payload": self.sent}
            await self.settle("/queue/push", body, key=f"{self.name} {self.sent}")
            self.sent += 1
            return
        queue, to = random.sample(QUEUES, 2)
        rate = random.choice(RATES)
        body = {"queue": queue, "to": to, **({"per_second": rate} if rate else {})}
        told = await self.settle("/queue/move", body, key=self.new_key())
        if told["ok"]:
            self._begun[told["move_id"]] = queue

    async def are_over(self) -> bool:
        """Returns True if all moves have finished, and then checks that no message is lost or duplicated."""
        try:
            moves = await self._moves()
            found = [payload for queue in QUEUES for payload in await self._payloads(queue)]
            if any(each["state"] == "running" for each in moves) or moves != await self._moves():
                return False
        except NotDone, Unknown:
            return False
        known = {each["move_id"] for each in moves}
        for queue in QUEUES:
            newest = [move_id for move_id, its_queue in self._begun.items() if its_queue == queue][-1:]
            if not known.issuperset(newest):
                self.run.fail(f"the move {newest} from `{queue}` is not known: {moves}")
        counts = Counter(found)
        # The last message may have been enqueued although its response was lost.
        counts.pop(self.sent, None)
        if counts != Counter(range(self.sent)):
            wrong = {each: counts[each] for each in {*range(self.sent), *counts} if counts[each] != 1}
            self.run.fail(f"messages that were moved are there so often: {wrong}; {moves}")
        if any(each["moved"] for each in moves):
            self.world.count("queue: moved, each once")
        return True

    async def _moves(self) -> list[dict[str, Any]]:
        """Returns the recent moves of both queues."""
        return [each for queue in QUEUES for each in (await self.ask_get(f"/queue/moves?queue={queue}"))["moves"]]

    async def _payloads(self, queue: str) -> list[int]:
        payloads: list[int] = []
        after = ""
        while after is not None:
            page = await self.ask_get(f"/queue/peek?queue={queue}&limit={PEEK_MAX}&after={after}")
            payloads += [each["payload"] for each in page["messages"]]
            after = page.get("next")
        return payloads
