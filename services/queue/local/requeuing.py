"""Requeues the messages that never reached their consumer, and those of consumers that have disconnected."""

import asyncio
from collections.abc import Iterable, Mapping
from math import inf

from mufakat_server.common.system.runtime import Background
from mufakat_server.services.base.replicated.cancellations import Cancellations
from mufakat_server.services.base.replicated.replica import Replica

from ..replica import store_of
from ..replicated.machine import QueueMachine
from ..replicated.model.commands import GiveBack, Nack
from ..replicated.model.messages import IN_FLIGHT
from ..replicated.model.results import DequeueResult

#: Maximum number of unacknowledged messages for all subscriptions of one connection.
UNACKED_MAX = 10_000
#: A subscription at that limit checks at this interval whether some of its deliveries have timed out.
RECHECK_S = 1.0
#: After a search for timeouts, the next one waits a millisecond for this many deliveries. This bounds the
#: processor time that a client with thousands of them can use.
SEARCHED_PER_MS = 100
#: Grace period in which a disconnected consumer can extend its deliveries through another connection.
GRACE_SECONDS = 1.0
#: Stands for the end of a visibility timeout that this node could not read. Such a delivery is not requeued early.
UNKNOWN_DUE_MS = 1

#: Message id, receipt, and the end of the visibility timeout.
Delivery = tuple[int, str, int]


def unseen(delivery: tuple[int, str]) -> Nack:
    """Returns a `Nack` for `(message id, receipt)`. The delivery does not count towards `max_deliveries`."""
    return Nack(*delivery, unseen=True)


class UndeliveredMessages(Cancellations[tuple[int, str]]):
    """Requeues messages that were delivered in the log but never reached their client."""

    def __init__(self, node: Replica[QueueMachine], background: Background) -> None:
        super().__init__(node, GiveBack, background)

    def requeue(self, result: DequeueResult) -> None:
        """Requeues the messages of a dequeue result."""
        for message in result.get("messages", ()):
            delivery = (int(message["msg_id"]), message["receipt"])
            self.add(delivery, delivery)


class AbandonedDeliveries(Cancellations[Delivery]):
    """Requeues the unacknowledged messages of consumers that disconnected from this node."""

    def __init__(self, node: Replica[QueueMachine], background: Background) -> None:
        super().__init__(node, _give_back, background)
        #: The deliveries of broken connections that are still in their grace period.
        self._in_grace_period: dict[Unacked, None] = {}

    def __len__(self) -> int:
        """Returns the number of deliveries that are in their grace period or are being requeued."""
        return super().__len__() + sum(map(len, self._in_grace_period))

    def start_grace_period(self, unacked: Unacked) -> None:
        if unacked.unchanged():
            self._in_grace_period[unacked] = None
            asyncio.get_running_loop().call_later(GRACE_SECONDS, self._end_grace_period, unacked, len(unacked))

    def _end_grace_period(self, unacked: Unacked, count: int) -> None:
        del self._in_grace_period[unacked]
        unchanged = unacked.unchanged()
        if len(unchanged) < count:
            # The client is alive: it has acked, nacked or extended some deliveries. Give it more time for the rest.
            self.start_grace_period(unacked)
        elif self._node.closed is None:
            # Requeue the remaining messages, unless this node is shutting down.
            for delivery in unchanged:
                self.add(delivery[:2], delivery)


def _give_back(deliveries: tuple[Delivery, ...]) -> GiveBack:
    """These deliveries count towards `max_deliveries`."""
    return GiveBack(
        tuple((message_id, receipt) for message_id, receipt, _ in deliveries),
        seen=True,
        due_ms=tuple(due_ms for _, _, due_ms in deliveries),
    )


class Unacked:
    """Unacknowledged deliveries of one connection, as far as this node knows."""

    def __init__(self, node: Replica[QueueMachine]) -> None:
        self._node = node
        #: Maps a message id to its receipt and the end of its visibility timeout.
        self._unacked: dict[int, tuple[str, int]] = {}
        #: The cluster time of the next search for timeouts.
        self._search_ms: float = inf
        #: True if a search has found a timeout that `forget_timed_out` has not reported yet.
        self._has_timed_out = False
        self._has_ended = asyncio.Event()
        #: Only one subscription checks the deliveries at a time, because each check visits all of them.
        self._checking = asyncio.Lock()

    def __len__(self) -> int:
        return len(self._unacked)

    def add(self, receipts: Mapping[int, str]) -> None:
        """Adds deliveries. `receipts` maps the id of each message to its receipt."""
        for message_id, receipt in receipts.items():
            self._unacked[message_id] = receipt, 0
        self.refresh(receipts)

    def refresh(self, message_ids: Iterable[int]) -> None:
        """Rereads these deliveries from the state machine, after an ack, nack or extend on this connection."""
        for message_id in message_ids:
            if message_id in self._unacked:
                due_ms = self._due_ms(message_id)
                if due_ms:
                    self._unacked[message_id] = self._unacked[message_id][0], due_ms
                    if due_ms < self._search_ms:
                        self._search_ms = due_ms
                else:
                    del self._unacked[message_id]
                    self._has_ended.set()

    def unchanged(self) -> list[Delivery]:
        """Forgets the deliveries that have ended or were extended on another connection. Returns the others."""
        self._unacked = {each: unacked for each, unacked in self._unacked.items() if self._due_ms(each) == unacked[1]}
        return [(each, *unacked) for each, unacked in self._unacked.items()]

    def forget_timed_out(self) -> bool:
        """Forgets the deliveries that have timed out, and returns True if there were any.

        A delivery that was settled through another connection looks the same once its time is over.
        """
        if self._unacked and self._node.applied_time_ms() >= self._search_ms:
            self._forget_ended()
        has_timed_out, self._has_timed_out = self._has_timed_out, False
        return has_timed_out

    def _forget_ended(self) -> None:
        if not self._node.machine.has_state:
            return
        now_ms, first_ms = self._node.applied_time_ms(), inf
        for message_id, (_, known_ms) in [*self._unacked.items()]:
            # Do not store a later time. `unchanged` needs the difference to notice an extension elsewhere.
            due_ms = self._due_ms(message_id)
            if due_ms > now_ms:
                first_ms = min(first_ms, due_ms)
            else:
                del self._unacked[message_id]
                self._has_timed_out |= (due_ms or known_ms) <= now_ms
        self._search_ms = max(first_ms, now_ms + len(self._unacked) // SEARCHED_PER_MS)

    @property
    def has_space(self) -> bool:
        return len(self._unacked) < UNACKED_MAX

    async def wait_for_space(self) -> int:
        """Waits until the connection is below `UNACKED_MAX`, and returns how many more messages it may receive."""
        if len(self._unacked) >= UNACKED_MAX:
            async with self._checking:
                while len(self._unacked) >= UNACKED_MAX:
                    await self._wait_for_an_end()
        return UNACKED_MAX - len(self._unacked)

    async def _wait_for_an_end(self) -> None:
        self._has_ended.clear()
        try:
            async with asyncio.timeout(RECHECK_S):
                await self._has_ended.wait()
        except TimeoutError:
            # Poll the state machine, because the client may have acked messages through another connection.
            self._forget_ended()

    def _due_ms(self, message_id: int) -> int:
        """Returns the end of the visibility timeout, or 0 if the delivery has ended."""
        if not self._node.machine.has_state:
            return self._unacked[message_id][1] or UNKNOWN_DUE_MS
        message = store_of(self._node).messages.get(message_id)
        if message is None or message.state != IN_FLIGHT or str(message.receipt) != self._unacked[message_id][0]:
            return 0
        return message.due_ms
