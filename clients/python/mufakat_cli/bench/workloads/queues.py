"""The clients share one queue. Each sends a message, and then receives and acknowledges the oldest one."""

from collections.abc import Sequence
from itertools import count

from msgspec import Struct

from mufakat import Refused
from mufakat._runtime.clock import now_s

from ...advice import suggest
from ...errors import CommandFailed
from ..generator import OperationFailed
from ..sender import Sender
from .workload import NUMBER_DIGITS, TTL_SECONDS, Doubt, Plan, Workload

#: If the response with a message is lost, the message returns after this time. The cleanup has to wait for it.
VISIBILITY_SECONDS = 5
#: Maximum number of messages in one request that drains the queue.
DRAINED_MAX = 100
#: The run ends if this many acknowledged messages have not arrived. A sound queue has about one for each client.
AWAITED_MAX = 10_000


class Done(Struct):
    ok: bool


class Delivery(Struct):
    msg_id: str | None = None
    receipt: str | None = None
    payload: object = None


class Deliveries(Delivery):
    """A response to `queue.deq`. It has `messages` only if several were requested."""

    messages: list[Delivery] = []


class QueueStatistics(Struct):
    ready: int
    in_flight: int


class QueueWorkload(Workload):
    PROBE = ("queue.stats", "queue")
    VERIFIED = "Each message was received."

    def __init__(self, plan: Plan, senders: Sequence[Sender]) -> None:
        super().__init__(plan, senders)
        self._queue = f"{plan.prefix}queue"
        self._numbers = count()
        #: The numbers of the messages that have not arrived and whose send is pending. A message can arrive first.
        self._sending: set[str] = set()
        #: The acknowledged messages that have not arrived: number -> when it was sent.
        self._awaited: dict[str, float] = {}
        #: The clients whose last operation failed. They drain the queue first, so that failures build no backlog.
        self._behind: set[int] = set()
        self._push = Doubt()
        self._is_deleted = False

    @property
    def _exists(self) -> bool:
        return (self.checks.acknowledged > 0 or self._push.exists) and not self._is_deleted

    async def operate(self, client: int) -> None:
        if len(self._awaited) >= AWAITED_MAX:
            raise CommandFailed(f"{AWAITED_MAX:,} messages of `{self._queue}` have not arrived.")
        sender = self._sender_of(client)
        if client in self._behind:
            await self._receive(sender, DRAINED_MAX)
        self._behind.add(client)
        await self._send(sender)
        await self._receive(sender, 1)
        self._behind.remove(client)

    async def finish(self) -> None:
        sender = self._senders[0]
        while self._exists and not self.is_verified:
            found = await sender.ask("queue.stats", {"queue": self._queue}, QueueStatistics)
            if not found.ready and not found.in_flight:
                break
            if not await self._receive(sender, DRAINED_MAX):
                raise OperationFailed(f"`{self._queue}` still has messages in flight.")
        for number, sent_s in self._awaited.items():
            self.checks.add_missing(sent_s, f"Message {int(number)} of `{self._queue}` never arrived.")
        self._awaited.clear()
        self.is_verified = True
        if self._exists:
            await self._delete(sender)

    def leftover(self) -> str:
        if not self._exists:
            return ""
        what = "The empty queue" if self.is_verified else f"Messages that expire in {TTL_SECONDS} s, and their queue"
        return (
            f"{what} `{self._queue}`. The cluster deletes an empty queue after a day. With the role `admin`, "
            f"{suggest('queue', 'delete', '--force', self._queue)} does so now."
        )

    async def _send(self, sender: Sender) -> None:
        payload, sent_s = self._plan.payload(next(self._numbers)), now_s()
        number = payload[:NUMBER_DIGITS]
        self._sending.add(number)
        try:
            with self._push.during_write():
                body = {"queue": self._queue, "payload": payload, "ttl": TTL_SECONDS}
                response = await sender.ask("queue.push", body, Done)
            if not response.ok:
                raise OperationFailed("queue.push: The message was rejected.")
            self.checks.acknowledged += 1
            if number in self._sending:
                self._awaited[number] = sent_s
        finally:
            self._sending.discard(number)

    async def _receive(self, sender: Sender, count_max: int) -> int:
        """Receives and acknowledges messages, and returns their number. Other clients may have taken all."""
        body = {"queue": self._queue, "max": count_max, "visibility": VISIBILITY_SECONDS}
        response = await sender.ask("queue.deq", body, Deliveries)
        messages: Sequence[Delivery] = response.messages or ([response] if response.msg_id else [])
        for message in messages:
            number = str(message.payload)[:NUMBER_DIGITS]
            # A damaged message does not count as received.
            if number.isdecimal() and message.payload == self._plan.payload(int(number)):
                self._sending.discard(number)
                self._awaited.pop(number, None)
        for message in messages:
            if not (await sender.ask("queue.ack", {"msg_id": message.msg_id, "receipt": message.receipt}, Done)).ok:
                raise OperationFailed("queue.ack: The visibility timeout had passed.")
        return len(messages)

    async def _delete(self, sender: Sender) -> None:
        try:
            self._is_deleted = (await sender.ask("queue.delete", {"queue": self._queue}, Done)).ok
        except Refused as error:
            if error.reason != "forbidden":
                raise
