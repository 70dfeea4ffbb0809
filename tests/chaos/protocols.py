"""Offers the operations of the workload through each protocol. A client lacks the methods that its protocol lacks.

The HTTP and SQS clients retry as docs/clients/http-clients.md says. The Redis client does not, because Redis has no
idempotency keys.
"""

import asyncio
import random
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from contextvars import ContextVar
from itertools import count
from typing import Any, NamedTuple
from uuid import uuid4

import aiohttp
import redis.asyncio
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff

import mufakat
from bench.users import Address

#: The time limit of a call with its retries, and that of one attempt.
CALL_SECONDS = 10.0
ATTEMPT_SECONDS = 3.0
RETRY_SECONDS = 0.1
LOCK_WAIT_SECONDS = 3.0
#: The library renews its locks. The other clients do not, so their locks need a longer time to live.
RENEWED_TTL_SECONDS, TTL_SECONDS = 5.0, 12.0
VISIBILITY_SECONDS = 15
#: The probability that a call moves to a random node. Otherwise all clients would gather at one node.
MOVE_PROBABILITY = 0.02

RELEASE_SCRIPT = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0"

#: The token of all clients, if the nodes require one.
TOKEN: ContextVar[str | None] = ContextVar("token", default=None)

Consume = Callable[[str], None]


class NoResponse(Exception):
    """No node has executed the call in time, or its outcome is unknown."""


class Hold(NamedTuple):
    token: int
    #: Returns True while the lock cannot have expired.
    safe: Callable[[], bool]


def authorization(token: str | None) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"} if token else {}


def library_client(addresses: Sequence[Address], timeout: float = CALL_SECONDS) -> mufakat.Client:
    return mufakat.connect(["http://{}:{}".format(*each) for each in addresses], token=TOKEN.get(), timeout=timeout)


class Library:
    queue = "library"

    def __init__(self, addresses: Sequence[Address]) -> None:
        self._client = library_client(addresses)
        self._queue = self._client.queue(self.queue, visibility=VISIBILITY_SECONDS)

    async def close(self) -> None:
        await self._client.close()

    @asynccontextmanager
    async def lock(self, key: str) -> AsyncIterator[Hold | None]:
        try:
            held = await self._client.lock(key, ttl=RENEWED_TTL_SECONDS, wait=LOCK_WAIT_SECONDS).acquire()
        except mufakat.LockTimeout:
            yield None
        else:
            yield Hold(held.token, held.safe)
            await held.release()

    async def send(self, payloads: Sequence[str]) -> None:
        await self._queue.send_many(payloads)

    async def receive(self, consume: Consume) -> None:
        messages = await self._queue.take_many(50, wait=1)
        for message in messages:
            consume(message.payload)
        await asyncio.gather(*(message.ack() for message in messages))

    async def put(self, key: str, value: str) -> None:
        await self._client.cache().put(key, value, evictable=True)

    async def get(self, key: str) -> Any:
        return await self._client.cache().get(key)

    async def increment(self, key: str) -> None:
        await self._client.cache().incr(key)


class Subscriber(Library):
    """Uses the library's `with` blocks and `consume`. Its locks and deliveries can expire during a short fault."""

    def lock(self, key: str) -> mufakat.Lock:
        return self._client.lock(key, ttl=2.0, wait=LOCK_WAIT_SECONDS)

    async def send_one(self, payload: str) -> None:
        await self._queue.send(payload)

    async def subscribe(self, consume: Consume) -> None:
        """Leaves the subscription after about 100 messages, so that its buffered messages must be requeued."""
        async for message in self._client.queue(self.queue, visibility=3.0).consume(concurrency=4):
            async with message:
                consume(message.payload)
            if random.random() < 0.01:
                return


class Poster:
    """Posts JSON to one node, and repeats the request at the next node if that one fails."""

    def __init__(self, addresses: Sequence[Address]) -> None:
        self._addresses = addresses
        self._node = random.randrange(len(addresses))
        self._session = aiohttp.ClientSession(headers=authorization(TOKEN.get()))

    async def close(self) -> None:
        await self._session.close()

    async def post(self, path: str, body: Any, headers: dict[str, str], wait: float = 0.0) -> Any:
        if random.random() < MOVE_PROBABILITY:
            self._node = random.randrange(len(self._addresses))
        until = time.monotonic() + CALL_SECONDS + wait
        while (left_s := until - time.monotonic()) > 0:
            url = "http://{}:{}".format(*self._addresses[self._node]) + path
            try:
                async with (
                    asyncio.timeout(min(left_s, ATTEMPT_SECONDS + wait)),
                    self._session.post(url, json=body, headers=headers) as response,
                ):
                    answer = await response.json(content_type=None)
                if response.status == 200:
                    return answer
                if response.status not in (503, 504):
                    raise ValueError(f"{url} returned {response.status}: {answer}")
            except aiohttp.ClientError, TimeoutError:
                pass
            self._node = (self._node + 1) % len(self._addresses)
            await asyncio.sleep(RETRY_SECONDS)
        raise NoResponse

    async def change(self, path: str, **body: Any) -> Any:
        """All retries have the same idempotency key, so the change takes effect at most once."""
        return await self.post(path, body, {"Idempotency-Key": f"~auto.{uuid4()}"}, body.get("wait", 0))


class Http:
    queue = "http"

    def __init__(self, addresses: Sequence[Address]) -> None:
        self._poster = Poster(addresses)
        self.close = self._poster.close

    @asynccontextmanager
    async def lock(self, key: str) -> AsyncIterator[Hold | None]:
        owner, until = str(uuid4()), time.monotonic() + TTL_SECONDS
        answer = await self._poster.change(
            "/lock/acquire", key=key, client_id=owner, ttl=TTL_SECONDS, wait=LOCK_WAIT_SECONDS
        )
        yield Hold(answer["token"], lambda: time.monotonic() < until) if answer["ok"] else None
        if answer["ok"]:
            await self._poster.change("/lock/release", key=key, client_id=owner)

    async def send(self, payloads: Sequence[str]) -> None:
        answer = await self._poster.change(
            "/queue/enq_batch", queue=self.queue, messages=[{"payload": p} for p in payloads]
        )
        assert answer["ok"], answer

    async def receive(self, consume: Consume) -> None:
        answer = await self._poster.change(
            "/queue/deq", queue=self.queue, max=50, wait=1, visibility=VISIBILITY_SECONDS
        )
        if messages := answer.get("messages"):
            for message in messages:
                consume(message["payload"])
            receipts = [{"msg_id": each["msg_id"], "receipt": each["receipt"]} for each in messages]
            await self._poster.change("/queue/ack_batch", messages=receipts)

    async def put(self, key: str, value: str) -> None:
        answer = await self._poster.change("/cache/put", key=key, val=value, ttl=3_600, evictable=True)
        assert answer["ok"], answer

    async def get(self, key: str) -> Any:
        return (await self._poster.post("/cache/get", {"key": key}, {}))["val"]

    async def increment(self, key: str) -> None:
        answer = await self._poster.change("/cache/incr", key=key)
        assert answer["ok"], answer


class Sqs:
    """Sends the requests of an SDK, without a signature. An SDK would need more processor time than the nodes."""

    queue = "sqs.fifo"

    def __init__(self, addresses: Sequence[Address]) -> None:
        self._poster = Poster(addresses)
        self.close = self._poster.close
        self._url = ""

    async def _ask(self, operation: str, **body: Any) -> Any:
        headers = {
            "Content-Type": "application/x-amz-json-1.0",
            "X-Amz-Target": f"AmazonSQS.{operation}",
            "amz-sdk-invocation-id": str(uuid4()),
        }
        return await self._poster.post("/", body, headers, body.get("WaitTimeSeconds", 0))

    async def _ask_queue(self, operation: str, **body: Any) -> Any:
        if not self._url:
            attributes = {"FifoQueue": "true", "ContentBasedDeduplication": "true"}
            self._url = (await self._ask("CreateQueue", QueueName=self.queue, Attributes=attributes))["QueueUrl"]
        return await self._ask(operation, QueueUrl=self._url, **body)

    async def send(self, payloads: Sequence[str]) -> None:
        group = str(random.randrange(1_000))
        entries = [{"Id": str(n), "MessageBody": each, "MessageGroupId": group} for n, each in enumerate(payloads)]
        answer = await self._ask_queue("SendMessageBatch", Entries=entries)
        assert not answer.get("Failed"), answer

    async def receive(self, consume: Consume) -> None:
        answer = await self._ask_queue(
            "ReceiveMessage", MaxNumberOfMessages=10, WaitTimeSeconds=1, VisibilityTimeout=VISIBILITY_SECONDS
        )
        if messages := answer.get("Messages"):
            for message in messages:
                consume(message["Body"])
            entries = [{"Id": str(n), "ReceiptHandle": each["ReceiptHandle"]} for n, each in enumerate(messages)]
            await self._ask_queue("DeleteMessageBatch", Entries=entries)


class Redis:
    """Its queue is a stream in the cache, which must survive the evictions. It has no `put`, because the cache
    evicts nothing that a Redis client has written."""

    queue = "stream"
    #: Redis locks have no tokens, so the holds are numbered in the order of their replies.
    _tokens = count(1)

    def __init__(self, addresses: Sequence[Address]) -> None:
        options = {"socket_timeout": ATTEMPT_SECONDS, "retry": Retry(NoBackoff(), 0), "decode_responses": True}
        self._clients = [
            redis.asyncio.Redis(host=host, port=port, password=TOKEN.get(), **options) for host, port in addresses
        ]
        self._node = random.randrange(len(addresses))

    async def close(self) -> None:
        for client in self._clients:
            await client.aclose()

    @classmethod
    async def count_entries(cls, address: Address) -> tuple[int, int]:
        """Returns the length of the stream, and the number of entries that were ever added."""
        async with redis.asyncio.Redis(host=address[0], port=address[1]) as client:
            info = await client.xinfo_stream(cls.queue)
        return info["length"], info["entries-added"]

    @asynccontextmanager
    async def _connected(self) -> AsyncIterator[redis.asyncio.Redis]:
        if random.random() < MOVE_PROBABILITY:
            self._node = random.randrange(len(self._clients))
        try:
            yield self._clients[self._node]
        except redis.RedisError as error:
            if not is_node_failure(error):
                raise
            self._node = (self._node + 1) % len(self._clients)
            raise NoResponse from error

    @asynccontextmanager
    async def lock(self, key: str) -> AsyncIterator[Hold | None]:
        owner, until = str(uuid4()), time.monotonic() + TTL_SECONDS
        async with self._connected() as client:
            is_held = await client.set(key, owner, nx=True, px=int(TTL_SECONDS * 1000))
        yield Hold(next(self._tokens), lambda: time.monotonic() < until) if is_held else None
        if is_held:
            async with self._connected() as client:
                await client.eval(RELEASE_SCRIPT, 1, key, owner)

    async def send(self, payloads: Sequence[str]) -> None:
        async with self._connected() as client, client.pipeline() as transaction:
            for payload in payloads:
                transaction.xadd(self.queue, {"payload": payload})
            await transaction.execute()

    async def receive(self, consume: Consume) -> None:
        async with self._connected() as client:
            for _, entries in await client.xread({self.queue: 0}, count=50, block=1_000):
                for _, fields in entries:
                    consume(fields["payload"])
                await client.xdel(self.queue, *(id for id, _ in entries))

    async def get(self, key: str) -> Any:
        async with self._connected() as client:
            return await client.get(key)

    async def increment(self, key: str) -> None:
        async with self._connected() as client:
            await client.incr(key)


def is_node_failure(error: redis.RedisError) -> bool:
    return isinstance(
        error, redis.ConnectionError | redis.TimeoutError | redis.ReadOnlyError | redis.exceptions.TryAgainError
    )
