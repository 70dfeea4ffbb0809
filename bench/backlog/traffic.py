"""Sends, receives and verifies numbered messages over HTTP. Failed requests are counted and repeated."""

import asyncio
import hashlib
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import msgspec
from aiohttp import ClientError, ClientSession, ClientTimeout

from bench.backlog.figures import say
from bench.users import Address, Refused

PAYLOAD_BYTES = 10_000
BACKLOG = "backlog"
_NUMBER_DIGITS = 12
#: A request that fails for this long ends the benchmark.
_RETRY_SECONDS_MAX = 60
_BACKOFF_SECONDS = 0.05
_PROGRESS_SECONDS = 10
_DRAIN_CLIENTS, _DRAIN_BATCH = 4, 100

#: Sends a path and a body, and returns the response.
Post = Callable[[str, object], Awaitable[Any]]


def payload(number: int, size: int = PAYLOAD_BYTES) -> str:
    """Returns the payload of a message: its number, followed by a hash of that number."""
    head = f"{number:0{_NUMBER_DIGITS}}"
    return head + hashlib.shake_128(head.encode()).hexdigest((size - _NUMBER_DIGITS) // 2)


@dataclass
class Traffic:
    """The results of some clients."""

    payload_bytes: int = PAYLOAD_BYTES
    #: Messages whose send was acknowledged.
    sent: int = 0
    #: Duration of the slowest send, including its retries.
    slowest_send_s: float = 0.0
    #: The number of failed requests for each reason.
    failures: Counter[str] = field(default_factory=Counter)

    def shown_failures(self) -> str:
        return ", ".join(f"{count:,} ({reason})" for reason, count in self.failures.most_common()) or "0"

    async def send(self, post: Post, queue: str, numbers: Sequence[int]) -> None:
        messages = [{"payload": payload(number, self.payload_bytes)} for number in numbers]
        began = time.monotonic()
        if len(messages) == 1:
            await post("/queue/push", {"queue": queue, **messages[0]})
        else:
            await post("/queue/enq_batch", {"queue": queue, "messages": messages})
        self.slowest_send_s = max(self.slowest_send_s, time.monotonic() - began)
        self.sent += len(messages)

    async def run(self, addresses: Sequence[Address], clients: int, work: Callable[[Post], Awaitable[None]]) -> None:
        """Runs `work` once for each client. The clients are spread over the nodes."""
        async with ClientSession(timeout=ClientTimeout(_RETRY_SECONDS_MAX)) as session:
            posts = (partial(self._post, session, addresses[number % len(addresses)]) for number in range(clients))
            tasks = [asyncio.ensure_future(work(post)) for post in posts]
            try:
                await asyncio.gather(*tasks)
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)

    async def _post(self, session: ClientSession, address: Address, path: str, body: object) -> Any:
        url, data = "http://{}:{}".format(*address) + path, msgspec.json.encode(body)
        give_up = time.monotonic() + _RETRY_SECONDS_MAX
        while True:
            try:
                async with session.post(url, data=data, headers={"Content-Type": "application/json"}) as response:
                    answer = msgspec.json.decode(await response.read())
                if response.status == 200:
                    return answer
                reason = f"{response.status} {answer.get('reason')}"
            except (ClientError, TimeoutError) as error:
                answer, reason = error, type(error).__name__
            self.failures[reason] += 1
            if reason.startswith("400") or time.monotonic() > give_up:
                raise Refused(f"Gave up on {path}: {answer!r}")
            await asyncio.sleep(_BACKOFF_SECONDS)


class Progress:
    """Prints the finished share of a long step from time to time."""

    def __init__(self, total: int) -> None:
        self._total = total
        self._began = self._shown = time.monotonic()

    def show(self, done: int) -> None:
        if (now := time.monotonic()) > self._shown + _PROGRESS_SECONDS:
            self._shown = now
            say(f"  {done / self._total:.0%} after {now - self._began:.0f} s")


async def fill(
    addresses: Sequence[Address], messages: int, *, clients: int, batch: int, size: int = PAYLOAD_BYTES
) -> Traffic:
    """Sends the messages with the numbers below `messages` to the backlog."""
    say(f"Sending {messages:,} messages of {size:,} bytes: {clients} HTTP clients on all nodes, {batch} per request.")
    traffic, firsts, progress = Traffic(size), iter(range(0, messages, batch)), Progress(messages)

    async def work(post: Post) -> None:
        for first in firsts:
            await traffic.send(post, BACKLOG, range(first, min(messages, first + batch)))
            progress.show(traffic.sent)

    await traffic.run(addresses, clients, work)
    return traffic


async def cycle(addresses: Sequence[Address], clients: int, until: asyncio.Future[Any]) -> Traffic:
    """Sends, receives and acknowledges single messages in another queue."""
    traffic = Traffic()

    async def work(post: Post) -> None:
        while not until.done():
            await traffic.send(post, "other", [traffic.sent])
            if (taken := await post("/queue/deq", {"queue": "other"}))["ok"]:
                await post("/queue/ack", {"msg_id": taken["msg_id"], "receipt": taken["receipt"]})

    await traffic.run(addresses, clients, work)
    return traffic


async def trickle(address: Address, first: int, per_second: int, until: asyncio.Future[Any]) -> Traffic:
    """Adds single messages to the backlog, with the numbers from `first` on."""
    traffic = Traffic()

    async def work(post: Post) -> None:
        while not until.done():
            await asyncio.gather(traffic.send(post, BACKLOG, [first + traffic.sent]), asyncio.sleep(1 / per_second))

    await traffic.run([address], 1, work)
    return traffic


class Received:
    """Compares received payloads with the messages that were sent, which have the numbers below `sent`."""

    def __init__(self, sent: int, size: int = PAYLOAD_BYTES) -> None:
        self._is_seen, self._size = bytearray(sent), size
        self.intact = self.damaged = self.duplicates = 0

    @property
    def missing(self) -> int:
        return len(self._is_seen) - self.intact

    def add(self, payloads: Iterable[object]) -> None:
        for each in payloads:
            head = str(each)[:_NUMBER_DIGITS]
            number = int(head) if head.isdecimal() else len(self._is_seen)
            if number >= len(self._is_seen) or each != payload(number, self._size):
                self.damaged += 1
            elif self._is_seen[number]:
                self.duplicates += 1
            else:
                self._is_seen[number] = True
                self.intact += 1


async def drain(addresses: Sequence[Address], received: Received, is_empty: Callable[[], bool]) -> Traffic:
    """Receives and acknowledges the backlog."""
    traffic, progress = Traffic(), Progress(received.missing)

    async def work(post: Post) -> None:
        # A message whose response was lost returns after its visibility timeout.
        give_up = time.monotonic() + _RETRY_SECONDS_MAX
        while time.monotonic() < give_up:
            if messages := (await post("/queue/deq", {"queue": BACKLOG, "max": _DRAIN_BATCH})).get("messages"):
                received.add(each["payload"] for each in messages)
                receipts = [{"msg_id": each["msg_id"], "receipt": each["receipt"]} for each in messages]
                await post("/queue/ack_batch", {"messages": receipts})
                progress.show(received.intact)
                give_up = time.monotonic() + _RETRY_SECONDS_MAX
            elif await asyncio.to_thread(is_empty):
                return
            else:
                await asyncio.sleep(_BACKOFF_SECONDS)

    await traffic.run(addresses, _DRAIN_CLIENTS, work)
    return traffic
