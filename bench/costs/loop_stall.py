"""Measures the longest event loop iteration of a node when thousands of requests are affected at once.

    python -m bench.costs.loop_stall [--only close]             (`make bench-rounds`)

Three nodes run in the simulation (`services.simulation`), each on its own event loop. A round is one loop iteration,
which runs all ready callbacks. New requests and heartbeats must wait until the round ends. The results are CPU
times, so other programs on the host hardly affect them. The docstring of each scenario is its label in the output.
"""

import argparse
import asyncio
import gc
import json
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

from aiohttp import ClientSession, ClientWebSocketResponse

from mufakat_server.common import yielding
from mufakat_server.services.simulation.loop import Process
from mufakat_server.services.simulation.world import World, mufakat_world

#: Number of waiting requests on one stream.
CROWD = 9_900
#: Requests per frame, which limits how many requests start at once.
FRAME = 50
LOCKS = 100_000
#: Time limit for one round.
SECONDS_MAX = 0.1


class Rounds:
    """Context manager that measures the event loop iterations of the nodes."""

    def __init__(self) -> None:
        #: CPU seconds of the longest round, and the highest number of callbacks in a round.
        self.longest, self.most = 0.0, 0
        self._run = Process._round

    def __enter__(self) -> Rounds:
        def measured(process: Process) -> None:
            ready, began = len(process._ready), time.process_time()
            self._run(process)
            if process.name.startswith("n"):
                self.longest, self.most = max(self.longest, time.process_time() - began), max(self.most, ready)

        Process._round = measured
        return self

    def __exit__(self, *_: object) -> None:
        Process._round = self._run


class Stream:
    """A stream client. Requests are pipelined, and responses may arrive in any order."""

    def __init__(self, socket: ClientWebSocketResponse) -> None:
        self._socket = socket
        self._waiting: dict[int, asyncio.Future[dict[str, Any]]] = {}
        self._last = 0
        self._reading = asyncio.create_task(self._read())

    async def ask(self, operation: str, bodies: list[dict[str, Any]]) -> list[asyncio.Future[dict[str, Any]]]:
        """Sends the requests in one frame and returns a future for each response."""
        first, self._last = self._last + 1, self._last + len(bodies)
        answers = [asyncio.get_running_loop().create_future() for _ in bodies]
        self._waiting.update(zip(range(first, self._last + 1), answers, strict=True))
        await self._socket.send_str(json.dumps([[id, operation, body] for id, body in enumerate(bodies, first)]))
        return answers

    async def answer(self, operation: str, **body: Any) -> dict[str, Any]:
        (answer,) = await self.ask(operation, [body])
        return await answer

    async def close(self) -> None:
        self._reading.cancel()
        await self._socket.close()

    async def _read(self) -> None:
        async for frame in self._socket:
            for id, _, body in json.loads(frame.data):
                if (answer := self._waiting.pop(id, None)) is not None:
                    answer.set_result(body)


@asynccontextmanager
async def streams(world: World) -> AsyncIterator[list[Stream]]:
    """Opens a stream to each node."""
    async with ClientSession() as session:
        opened = []
        for name in world.nodes:
            socket = await session.ws_connect(f"{world.url(name)}/stream", max_msg_size=0)
            opened.append(Stream(socket))
        yield opened
        for stream in opened:
            await stream.close()


async def let_wait(
    stream: Stream, count: int, *, wait_s: float = 300, mode: str = "X"
) -> list[asyncio.Future[dict[str, Any]]]:
    """Makes `count` owners wait for the lock `key`, which another owner holds. All waits time out together."""
    await stream.answer("lock.acquire", key="key", client_id="holder", ttl=600)
    loop = asyncio.get_running_loop()
    answers, until = [], loop.time() + wait_s
    for first in range(0, count, FRAME):
        how = {"key": "key", "ttl": 600, "wait": round(until - loop.time(), 3), "mode": mode}
        owners = [f"owner-{number}" for number in range(first, min(count, first + FRAME))]
        bodies = [{**how, "client_id": owner} for owner in owners]
        answers += await stream.ask("lock.acquire", bodies)
        await asyncio.sleep(0.01)
    await asyncio.sleep(1)
    return answers


async def readers_are_granted(world: World) -> Rounds:
    """9,900 readers at one node are granted a lock"""
    async with streams(world) as (first, second, _):
        answers = await let_wait(first, CROWD, mode="S")
        with Rounds() as rounds:
            await second.answer("lock.release", key="key", client_id="holder")
            await asyncio.gather(*answers)
        return rounds


async def waits_time_out(world: World) -> Rounds:
    """9,900 waits at one node time out"""
    async with streams(world) as (first, *_):
        answers = await let_wait(first, CROWD, wait_s=10)
        with Rounds() as rounds:
            await asyncio.gather(*answers)
        return rounds


async def stream_closes(world: World) -> Rounds:
    """a stream closes on which 9,900 requests wait"""
    async with streams(world) as (first, *_):
        await let_wait(first, CROWD)
        with Rounds() as rounds:
            await first.close()
            await asyncio.sleep(3)
        return rounds


async def node_dies(world: World) -> Rounds:
    """a node dies at which 9,900 requests wait"""
    async with streams(world) as (first, *_):
        await let_wait(first, CROWD)
        with Rounds() as rounds:
            world.nodes["n1"].kill()
            await asyncio.sleep(10)
        return rounds


async def without_the_others(world: World) -> Rounds:
    """Kills the other nodes and measures the first node while it detects their loss."""
    with Rounds() as rounds:
        for name in ("n2", "n3"):
            world.nodes[name].kill()
        await asyncio.sleep(10)
    return rounds


async def leader_is_lost(world: World) -> Rounds:
    """a node at which 9,900 requests wait is cut off"""
    async with streams(world) as (first, *_):
        await let_wait(first, CROWD)
        return await without_the_others(world)


async def engaged_owners_wait(world: World) -> Rounds:
    """20 owners that others wait for get into a line of 9,900"""
    async with streams(world) as (first, *_):
        await let_wait(first, CROWD)
        for number in range(20):
            await first.answer("lock.acquire", key=f"own-{number}", client_id=f"engaged-{number}", ttl=600)
        await first.ask(
            "lock.acquire",
            [
                {"key": f"own-{number}", "client_id": f"other-{number}", "ttl": 600, "wait": 300}
                for number in range(20)
            ],
        )
        await asyncio.sleep(1)
        with Rounds() as rounds:
            await first.ask(
                "lock.acquire",
                [{"key": "key", "client_id": f"engaged-{number}", "ttl": 600, "wait": 300} for number in range(20)],
            )
            await asyncio.sleep(1)
        return rounds


async def let_consume(stream: Stream) -> list[asyncio.Future[dict[str, Any]]]:
    """Makes 9,900 consumers wait on one queue."""
    answers = []
    for _ in range(0, CROWD, FRAME):
        answers += await stream.ask("queue.deq", [{"queue": "queue", "wait": 300}] * FRAME)
        await asyncio.sleep(0.01)
    await asyncio.sleep(1)
    return answers


async def messages_come(world: World) -> Rounds:
    """1,000 messages come for 9,900 consumers that wait at one node"""
    async with streams(world) as (first, second, _):
        answers = await let_consume(first)
        with Rounds() as rounds:
            await second.answer("queue.enq_batch", queue="queue", messages=[{"payload": 1}] * 1_000)
            await asyncio.sleep(5)
        assert sum(answer.done() for answer in answers) == 1_000
        return rounds


async def batches_come(world: World) -> Rounds:
    """each node is sent 1,000 messages of 1,000 groups"""
    batch = [{"payload": number, "group": f"group-{number}"} for number in range(1_000)]
    async with streams(world) as opened:
        await opened[0].answer("queue.enq_batch", queue="queue", messages=batch)
        with Rounds() as rounds:
            for _ in range(5):
                sent = [each.answer("queue.enq_batch", queue="queue", messages=batch) for each in opened]
                assert all(answer["ok"] for answer in await asyncio.gather(*sent))
        return rounds


async def consumers_lose_the_leader(world: World) -> Rounds:
    """a node at which 9,900 consumers wait is cut off"""
    async with streams(world) as (first, *_):
        await let_consume(first)
        return await without_the_others(world)


async def locks_are_listed(world: World) -> Rounds:
    """`/lock/list?contains=` among 100,000 locks"""
    async with ClientSession() as session, streams(world) as (first, *_):
        for begin in range(0, LOCKS, 1_000):
            bodies = [
                {"key": f"key-{number}", "client_id": "owner", "ttl": 600} for number in range(begin, begin + 1_000)
            ]
            await asyncio.gather(*await first.ask("lock.acquire", bodies))
        # Simulated time does not advance while code runs, so time-sliced work would never yield.
        usual, yielding.SLICE_SECONDS = yielding.SLICE_SECONDS, 0
        try:
            with Rounds() as rounds:
                async with session.get(f"{world.url('n1')}/lock/list?contains=none") as answer:
                    assert answer.status == 200, answer.status
        finally:
            yielding.SLICE_SECONDS = usual
        return rounds


SCENARIOS: tuple[Callable[[World], Awaitable[Rounds]], ...] = (
    readers_are_granted, waits_time_out, stream_closes, node_dies, leader_is_lost, engaged_owners_wait,
    locks_are_listed, messages_come, batches_come, consumers_lose_the_leader,
)  # fmt: skip


def measure(scenario: Callable[[World], Awaitable[Rounds]]) -> Rounds:
    """Runs `scenario` in a new simulation, after the nodes have agreed on the log version."""
    with mufakat_world(seed=1, groups=("lock", "queue")) as world:
        world.sleep(1)
        rounds: Rounds = world.run(scenario(world))
        return rounds


def main() -> int:
    """Returns exit status 1 if a round exceeds the time limit."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--only", default="", metavar="TEXT", help="run only scenarios that contain this text")
    only = parser.parse_args().only
    is_slow = False
    print(f"{'CPU ms':>8}  longest round while", flush=True)
    for scenario in SCENARIOS:
        what = scenario.__doc__ or ""
        if only in what:
            seconds = measure(scenario).longest
            gc.collect()
            is_slow = is_slow or seconds > SECONDS_MAX
            print(f"{seconds * 1000:8.1f}  {what}", flush=True)
    return int(is_slow)


if __name__ == "__main__":
    sys.exit(main())
