"""Generates SQS load through boto3, the AWS client for Python. The results include the overhead of boto3."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import boto3  # type: ignore[import-untyped]
from botocore.exceptions import BotoCoreError, ClientError  # type: ignore[import-untyped]

from bench.systems import QUEUE_CYCLE
from bench.users import Address, Refused, User, Work


def cycle(value_bytes: int) -> Callable[[Address], Work]:
    """Builds the queue cycle. `_User` runs the whole cycle for the yielded body and returns an error text or b""."""
    body = b"v" * value_bytes

    def work(address: Address) -> Work:
        if wrong := (yield body):
            raise Refused(wrong.decode())

    return work


#: The equivalent of `System.works` for the users that `connected` creates.
WORKS = {QUEUE_CYCLE: cycle}


@asynccontextmanager
async def connected(addresses: Sequence[Address], users: int) -> AsyncIterator[Sequence[User]]:
    """Yields users that each have a boto3 client and a thread, spread evenly over the addresses."""
    with ThreadPoolExecutor(users) as threads:
        begin = partial(asyncio.get_running_loop().run_in_executor, threads)
        yield [_User(addresses[number % len(addresses)], begin) for number in range(users)]


class _User(User):
    def __init__(self, address: Address, begin: Callable[..., asyncio.Future[bytes]]) -> None:
        super().__init__(address)
        self._sqs: Any = boto3.client(
            "sqs", endpoint_url="http://{}:{}".format(*address), region_name="us-east-1",
            aws_access_key_id="any", aws_secret_access_key="any",
        )  # fmt: skip
        self._queue = self._sqs.create_queue(QueueName="cycle")["QueueUrl"]
        self._begin = begin
        self.send = self._send

    def _send(self, body: bytes) -> None:
        self._begin(self._cycle, body.decode()).add_done_callback(lambda done: self.go_on(done.result()))

    def _cycle(self, body: str) -> bytes:
        """Sends, receives and deletes a message. Returns an error text, or b"" on success."""
        try:
            self._sqs.send_message(QueueUrl=self._queue, MessageBody=body)
            (taken,) = self._sqs.receive_message(QueueUrl=self._queue)["Messages"]
            self._sqs.delete_message(QueueUrl=self._queue, ReceiptHandle=taken["ReceiptHandle"])
        except (BotoCoreError, ClientError, KeyError) as error:
            return repr(error).encode()
        return b""
