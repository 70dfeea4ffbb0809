"""The two clients of the soak test: the Python library and SQS FIFO. The payload of a message is its number."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from itertools import cycle
from typing import Any, Protocol
from urllib.request import urlopen
from uuid import uuid4

from msgspec import json
from prometheus_client.parser import text_string_to_metric_families

import mufakat
from bench import http
from bench.users import GIVE_UP_SECONDS, Address, Refused

#: Pause before an SQS request is repeated.
RETRY_SECONDS = 0.1
MESSAGE_GROUPS = 1_000
#: A node limits a client to 16 pending commands while other clients are active, so one client cannot fill a node.
LIBRARY_CLIENTS = 12


class QueueClient(Protocol):
    queue: str
    #: Messages per send, and the numbers of concurrent sends and receives.
    batch: int
    senders: int
    consumers: int

    async def send(self, numbers: range) -> None:
        """Sends these messages, and retries for as long as the cluster throttles them."""

    async def consume(self) -> list[int]:
        """Receives and acknowledges some messages. Waits up to a second for them."""

    async def throttled(self) -> int:
        """Returns the number of throttled sends so far."""


class Library:
    """Sends single messages with automatic keys. Consumes in batches, to leave the processors to the sends."""

    queue = "soak"
    batch, senders, consumers = 1, 12 * LIBRARY_CLIENTS, 2

    def __init__(self, clients: Sequence[mufakat.Client], addresses: Sequence[Address]) -> None:
        self._client = clients[0]
        self._queues = cycle([each.queue(self.queue) for each in clients])
        self._addresses = addresses

    async def send(self, numbers: range) -> None:
        while True:
            with suppress(mufakat.Overloaded):
                await next(self._queues).send(numbers[0])
                return

    async def consume(self) -> list[int]:
        ask = self._client.calls.ask
        messages = (await ask("queue.deq", {"queue": self.queue, "max": 500, "wait": 1}, wait=1)).get("messages", ())
        if messages:
            await ask("queue.ack_batch", {"messages": [each["msg_id"] for each in messages]})
        return [each["payload"] for each in messages]

    async def throttled(self) -> int:
        # The library retries a throttled call silently, so only the nodes can count these calls.
        return sum([await asyncio.to_thread(_rejected_sends, each) for each in self._addresses])


def _rejected_sends(address: Address) -> int:
    with urlopen("http://{}:{}/metrics".format(*address), timeout=GIVE_UP_SECONDS) as response:
        lines = [line.decode() for line in response if line.startswith(b"mufakat_requests_total")]
    return sum(
        int(sample.value)
        for family in text_string_to_metric_families("".join(lines))
        for sample in family.samples
        if (sample.labels["operation"], sample.labels["outcome"]) == ("queue.push", "refused")
    )


class SqsFifo:
    """Sends the requests of an SDK as raw bytes, because an SDK needs more processor time than the nodes."""

    queue = "soak.fifo"
    batch, senders, consumers = 10, 24, 48

    def __init__(self, address: Address) -> None:
        self._address = address
        self._url = ""
        self._throttled = 0
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def __aenter__(self) -> "SqsFifo":
        created = await self._ask("CreateQueue", QueueName=self.queue, Attributes={"FifoQueue": "true"})
        self._url = created["QueueUrl"]
        return self

    async def __aexit__(self, *_: object) -> None:
        for _reader, writer in self._idle:
            writer.close()

    async def send(self, numbers: range) -> None:
        group = str(numbers[0] // self.batch % MESSAGE_GROUPS)
        entries = [
            # The id has the length of the SHA-256 digest that content-based deduplication uses.
            {"Id": each, "MessageBody": each, "MessageGroupId": group, "MessageDeduplicationId": each.zfill(64)}
            for each in map(str, numbers)
        ]
        if failed := (await self._ask("SendMessageBatch", QueueUrl=self._url, Entries=entries)).get("Failed"):
            raise Refused(failed)

    async def consume(self) -> list[int]:
        received = await self._ask("ReceiveMessage", QueueUrl=self._url, MaxNumberOfMessages=10, WaitTimeSeconds=1)
        messages = received.get("Messages", ())
        if messages:
            entries = [{"Id": each["Body"], "ReceiptHandle": each["ReceiptHandle"]} for each in messages]
            await self._ask("DeleteMessageBatch", QueueUrl=self._url, Entries=entries)
        return [int(each["Body"]) for each in messages]

    async def throttled(self) -> int:
        return self._throttled

    async def _ask(self, operation: str, **fields: Any) -> Any:
        """Like an SDK, retries with the same invocation id after throttling or a server error."""
        (host, port), body = self._address, json.encode(fields)
        head = (
            f"POST / HTTP/1.1\r\nHost: {host}:{port}\r\nContent-Type: application/x-amz-json-1.0\r\n"
            f"X-Amz-Target: AmazonSQS.{operation}\r\namz-sdk-invocation-id: {uuid4()}\r\n"
            f"Content-Length: {len(body)}\r\n\r\n"
        )
        while True:
            response = await self._exchange(head.encode() + body)
            status = int(response[9:12])
            if status == 200:
                return json.decode(response.partition(b"\r\n\r\n")[2])
            if b"RequestThrottled" in response:
                self._throttled += operation == "SendMessageBatch"
            elif status < 500:
                raise http.refusal(response)
            await asyncio.sleep(RETRY_SECONDS)

    async def _exchange(self, request: bytes) -> bytes:
        # Take the connections in turn, because a node closes a connection that stays idle.
        reader, writer = self._idle.pop(0) if self._idle else await asyncio.open_connection(*self._address)
        try:
            writer.write(request)
            response = b""
            while not http.answer_length(response):
                if not (more := await reader.read(1 << 16)):
                    raise Refused("the connection was closed")
                response += more
        except BaseException:
            writer.close()
            raise
        self._idle.append((reader, writer))
        return response
