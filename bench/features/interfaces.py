"""Connects one client of each interface to the same node. The async clients share an event loop in another thread."""

import asyncio
import json
import os
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import boto3  # type: ignore[import-untyped]
import msgspec
import redis
from celery import Celery
from celery.contrib.testing.worker import start_worker

import mufakat
import mufakat.celery
import mufakat.sync
from mufakat._connection.http import GET_OPERATIONS

from .queues import CONCURRENCY, HANDLED

#: The start of a command is compared with that of this program.
BASELINE = "import asyncio, click, msgspec"
CALL_SECONDS_MAX = 60


class Interface(NamedTuple):
    #: The field of `Feature` with its way.
    way: str
    client: Any
    is_async: bool = False


class Http:
    def __init__(self, url: str) -> None:
        self._session = aiohttp.ClientSession(url, raise_for_status=True)

    def _request(self, operation: str, body: dict[str, Any]) -> Any:
        path = "/" + operation.replace(".", "/")
        if operation in GET_OPERATIONS:
            return self._session.get(path, params=body)
        return self._session.post(path, data=msgspec.json.encode(body), headers={"Content-Type": "application/json"})

    async def __call__(self, operation: str, **body: Any) -> dict[str, Any]:
        async with self._request(operation, body) as response:
            return msgspec.json.decode(await response.read())

    async def watch(self, operation: str, **body: Any) -> AsyncIterator[Any]:
        async with self._request(operation, body) as response:
            async for line in response.content:
                if line.startswith(b"data:"):
                    yield msgspec.json.decode(line.removeprefix(b"data:"))


class Stream:
    """A minimal client, with one request at a time."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket = socket
        self._ids = count(1)

    async def _send(self, *request: Any) -> int:
        await self._socket.send_frame(
            msgspec.json.encode([(id := next(self._ids), *request)]), aiohttp.WSMsgType.TEXT
        )
        return id

    async def _receive(self, id: int) -> list[Any]:
        while not (found := [it for it in msgspec.json.decode(await self._socket.receive_str()) if it[0] == id]):
            pass
        if found[0][1] not in (100, 200):
            raise RuntimeError(found[0][2])
        return [body for _, _, body in found]

    async def __call__(self, operation: str, **body: Any) -> dict[str, Any]:
        return (await self._receive(await self._send(operation, body)))[0]

    async def watch(self, operation: str, **body: Any) -> AsyncIterator[Any]:
        id = await self._send(operation, body, {"credit": 10_000})
        try:
            while True:
                for event in await self._receive(id):
                    yield event["data"]
        finally:
            await self._send("$cancel", {"of": id})


class Command:
    """The `mufakat` command in the folder `programs`."""

    def __init__(self, programs: Path, url: str) -> None:
        self._programs = programs
        kept = {name: text for name, text in os.environ.items() if not name.startswith(("MUFAKAT_", "PYTHON"))}
        self._options: dict[str, Any] = {"env": kept | {"MUFAKAT_NODES": url}, "cwd": programs}
        #: The number of processes so far.
        self.starts = 0

    def raw(self, *words: object, stdin: bytes = b"", program: str = "mufakat") -> bytes:
        self.starts += 1
        command = [self._programs / program, *map(str, words)]
        # With a timeout, `subprocess` would poll for the exit, which adds to the time.
        done = subprocess.run(command, input=stdin, capture_output=True, check=False, **self._options)
        if done.returncode:
            raise RuntimeError(f"exit code {done.returncode}: {done.stderr.decode()}")
        return done.stdout

    def __call__(self, *words: object, stdin: str = "") -> str:
        return self.raw(*words, stdin=stdin.encode()).decode().removesuffix("\n")

    def json(self, *words: object) -> dict[str, Any]:
        return json.loads(self(*words, "--json"))

    def rows(self, *words: object) -> int:
        """Returns the number of rows of the table that the command prints."""
        return self(*words).count("\n")

    def baseline(self) -> None:
        self.raw("-c", BASELINE, program="python")

    def watch(self, *words: str) -> Iterator[str]:
        self.starts += 1
        command = [self._programs / "mufakat", *words]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **self._options) as process:
            try:
                yield from process.stdout or ()
            finally:
                process.kill()


class Sqs:
    """boto3, with a queue's name in place of its URL."""

    def __init__(self, url: str) -> None:
        keys = {"aws_access_key_id": "any", "aws_secret_access_key": "any"}
        self.client = boto3.client("sqs", endpoint_url=url, region_name="us-east-1", **keys)
        self._url = self.client.create_queue(QueueName="sqs")["QueueUrl"]

    def __call__(self, method: str, queue: str, **fields: Any) -> dict[str, Any]:
        return getattr(self.client, method)(QueueUrl=self._url.removesuffix("sqs") + queue, **fields)


def handle(payload: str) -> None:
    HANDLED.put(payload)


def in_thread(function: Callable[[], object]) -> None:
    threading.Thread(target=function, daemon=True).start()


def connect_all(loop: asyncio.AbstractEventLoop, url: str, redis_port: int, programs: Path) -> dict[str, Interface]:
    """Returns the interfaces by name, and starts their workers. All last until the process ends."""

    async def handle_async(payload: str) -> None:
        HANDLED.put(payload)

    async def connect_async() -> dict[str, Interface]:
        session = aiohttp.ClientSession()
        socket = await session.ws_connect(f"{url}/stream", max_msg_size=0)
        client = mufakat.connect(url, name="async")
        client.queue(client.name).worker(concurrency=CONCURRENCY)(handle_async)
        _kept.extend((session, asyncio.create_task(client.run())))
        return {
            "HTTP": Interface("api", Http(url), is_async=True),
            "stream": Interface("api", Stream(socket), is_async=True),
            "async": Interface("library", client, is_async=True),
        }

    blocking = mufakat.sync.connect(url, name="blocking")
    blocking.queue(blocking.name).worker(concurrency=CONCURRENCY)(handle)
    in_thread(blocking.run)
    return asyncio.run_coroutine_threadsafe(connect_async(), loop).result() | {
        "blocking": Interface("library", blocking),
        "command": Interface("command", Command(programs, url)),
        "Redis": Interface("redis", redis.Redis(port=redis_port, host="127.0.0.1", socket_timeout=CALL_SECONDS_MAX)),
        "SQS": Interface("sqs", Sqs(url)),
        "Celery": Interface("celery", _celery(url)),
    }


def _celery(url: str) -> Celery:
    app = Celery("features", broker=url.replace("http", "mufakat") + "//")
    app.conf.update(task_acks_late=True, worker_enable_remote_control=False, worker_redirect_stdouts=False)
    app.task(name="handle")(handle)
    streams = sys.stdout, sys.stderr
    worker = start_worker(app, CONCURRENCY, "threads", perform_ping_check=False)
    worker.__enter__()
    # Celery's test worker redirects them to its log.
    sys.stdout, sys.stderr = streams
    _kept.append(worker)
    return app


#: The garbage collector would end these.
_kept: list[object] = []
