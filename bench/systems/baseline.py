"""The baseline: two bare aiohttp servers that receive the same number of requests per operation but do no work.

    python -m bench.systems.baseline           (prints its port)

A write parses a JSON body and returns a JSON object. A read returns fixed bytes. The gap between a system and this
baseline is the cost of the system's own work.
"""

import asyncio
import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache, partial
from types import MappingProxyType

from aiohttp import web

from bench import http
from bench.systems import LOCK_CYCLE, QUEUE_BATCH, QUEUE_CYCLE, READ, WRITE, Works
from bench.users import Address, Work
from mufakat_server.common.system.runtime import run

PROCESSES = 2
#: Has the same size as the response to a cache hit.
_READ = b'{"ok":true,"hit":true,"val":"%b","state":"S","version":1000,"source":"local"}' % (b"v" * 100)
_HEADERS = {"Content-Type": "application/json; charset=utf-8"}


@cache
def _body(value: bytes, values: int) -> bytes:
    return json.dumps({"key": "key-1", "values": [value.decode()] * values}).encode()


def _write(requests: int, values: int, value: bytes, address: Address) -> Work:
    for _ in range(requests):
        yield from http.ask(http.post(address, "/write", _body(value, values)))


def _read(value: bytes, address: Address) -> Work:
    yield from http.ask(http.post(address, "/read", b'{"key":"key-1"}'))


class Floor:
    """A `System` that does nothing."""

    name = "bare aiohttp"
    answer_length = staticmethod(http.answer_length)
    greet = None
    works: Works = MappingProxyType({
        WRITE: partial(_write, 1, 1),
        READ: _read,
        LOCK_CYCLE: partial(_write, 2, 0),
        QUEUE_CYCLE: partial(_write, 3, 1),
        QUEUE_BATCH: partial(_write, 1, 100),
    })  # fmt: skip

    @contextmanager
    def running(self, nodes: int) -> Iterator[tuple[Address, ...]]:
        """Starts two processes and ignores `nodes`. The benchmark was designed on a host with two CPUs."""
        command = (sys.executable, "-m", "bench.systems.baseline")
        processes = [
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) for _ in range(PROCESSES)
        ]
        try:
            yield tuple(("127.0.0.1", int(process.stdout.readline())) for process in processes if process.stdout)
        finally:
            for process in processes:
                process.communicate()


async def _answer_write(request: web.Request) -> web.Response:
    body = json.loads(await request.read())
    return web.json_response({"ok": True, "key": body["key"]})


async def _answer_read(request: web.Request) -> web.Response:
    await request.read()
    return web.Response(body=_READ, headers=_HEADERS)


async def _serve() -> int:
    app = web.Application()
    app.router.add_post("/write", _answer_write)
    app.router.add_post("/read", _answer_read)
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    print(runner.addresses[0][1], flush=True)
    await asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)
    await runner.cleanup()
    return 0


if __name__ == "__main__":
    sys.exit(run(_serve()))
