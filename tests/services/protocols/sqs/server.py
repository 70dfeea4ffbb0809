"""Serves the queue group in memory, with boto3 as its SQS client."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import cache, cached_property, partial
from typing import Any

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.services.queue.server import LoneNode, queues


class Sqs:
    """An async wrapper for a boto3 SQS client, used as `await sqs.send_message(QueueUrl=...)`."""

    def __init__(self, port: int, node: LoneNode, host: Any) -> None:
        self.port = port
        self.node = node
        self.host = host

    @cached_property
    def _client(self) -> Any:
        return client_of(self.port)

    @property
    def exceptions(self) -> Any:
        return self._client.exceptions

    def __getattr__(self, operation: str) -> Any:
        return partial(ask, getattr(self._client, operation))

    def add_headers(self, headers: dict[str, str]) -> None:
        """Sends these headers with all later requests."""
        self._client.meta.events.register("before-send.sqs", lambda request, **_: request.headers.update(headers))

    async def queue(self, name: str = "jobs", **attributes: str) -> str:
        """Creates a queue and returns its URL."""
        answer = await self.create_queue(QueueName=name, Attributes=attributes)
        return str(answer["QueueUrl"])

    async def fifo_with(self, *bodies: str, **attributes: str) -> str:
        """Creates a FIFO queue with these messages. The first letter of a body is its message group."""
        url = await self.queue("jobs.fifo", FifoQueue="true", ContentBasedDeduplication="true", **attributes)
        for body in bodies:
            await self.send_message(QueueUrl=url, MessageBody=body, MessageGroupId=body[0])
        return url

    async def received(self, url: str, **members: Any) -> list[dict[str, Any]]:
        """Receives up to ten messages with all their attributes."""
        everything = {name: ["All"] for name in ("MessageSystemAttributeNames", "MessageAttributeNames")}
        answer = await self.receive_message(QueueUrl=url, **{"MaxNumberOfMessages": 10, **everything, **members})
        return list(answer.get("Messages", []))

    async def bodies(self, url: str, **members: Any) -> list[str]:
        return [each["Body"] for each in await self.received(url, **members)]

    async def give_back(self, url: str, message: dict[str, Any]) -> None:
        """Makes a message visible again immediately."""
        handle = message["ReceiptHandle"]
        await self.change_message_visibility(QueueUrl=url, ReceiptHandle=handle, VisibilityTimeout=0)


async def ask(operation: Callable[..., dict[str, Any]], **members: Any) -> dict[str, Any]:
    """Runs a boto3 operation in a thread and returns its response without the metadata."""
    answer = await asyncio.to_thread(operation, **members)
    del answer["ResponseMetadata"]
    return answer


async def code_of(asking: Awaitable[Any]) -> str:
    """Awaits a call that must fail and returns its error code."""
    with pytest.raises(ClientError) as refused:
        await asking
    return str(refused.value.response["Error"]["Code"])


@cache
def _session() -> boto3.Session:
    """Returns a cached session, because loading the service model is slow."""
    return boto3.Session("client", "token-of-client", region_name="eu-central-1")


def client_of(port: int, **config: Any) -> Any:
    """Returns a boto3 client for a local port. It does not retry unless `config` enables retries."""
    given = Config(**{"retries": {"total_max_attempts": 1}, **config})
    return _session().client("sqs", endpoint_url=f"http://127.0.0.1:{port}", config=given)


@asynccontextmanager
async def serving_sqs(**settings: Any) -> AsyncIterator[Sqs]:
    """Serves SQS with the newest log version."""
    async with queues(**settings) as served:
        served.upgrade()
        yield Sqs(served.client.port, served.node, served.host)
