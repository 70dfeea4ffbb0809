"""Tests the measurements of the benchmark load generator against an in-process server with a line protocol."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from bench.compare import is_beyond_noise
from bench.users import Load, Refused, Work, run_load

#: The server's handler for one line from a client.
Answer = Callable[[asyncio.StreamWriter, bytes], None]


class Lines:
    """A line-based protocol for the load generator."""

    greet = None

    def answer_length(self, arrived: bytes) -> int:
        return arrived.find(b"\n") + 1


def echo(writer: asyncio.StreamWriter, line: bytes) -> None:
    writer.write(line)


def say(place: object) -> Work:
    """Sends one line and expects its echo."""
    answer = yield b"yes\n"
    if answer != b"yes\n":
        raise Refused(answer.decode())


@asynccontextmanager
async def served(answer: Answer) -> AsyncIterator[tuple[str, int]]:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async for line in reader:
            answer(writer, line)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        yield server.sockets[0].getsockname()


async def test_a_closed_loop_of_zero_seconds_sends_one_request_per_user():
    async with served(echo) as address:
        seen = await run_load([address], Lines(), say, Load(users=5, seconds=0))

    assert (5, []) == (len(seen.latencies), seen.refusals)


async def test_users_are_spread_evenly_over_the_addresses():
    asked: Counter[int] = Counter()

    def count(writer: asyncio.StreamWriter, line: bytes) -> None:
        asked[writer.get_extra_info("sockname")[1]] += 1
        writer.write(line)

    async with served(count) as first, served(count) as second, served(count) as third:
        await run_load([first, second, third], Lines(), say, Load(users=6, seconds=0))

    assert {first[1]: 2, second[1]: 2, third[1]: 2} == asked


async def test_an_open_loop_measures_latency_from_the_scheduled_time():
    """The first response is delayed. The later requests queue behind it, and their latency includes that wait."""
    is_first = True

    def stall_once(writer: asyncio.StreamWriter, line: bytes) -> None:
        nonlocal is_first
        asyncio.get_running_loop().call_later(0.1 if is_first else 0.0, writer.write, line)
        is_first = False

    async with served(stall_once) as address:
        seen = await run_load([address], Lines(), say, Load(users=1, seconds=0.05, rate=500.0))

    assert len(seen.latencies) > 1
    assert min(seen.latencies) > 0.04


async def test_an_open_loop_ends_after_the_last_response():
    """At one request per 1,000 s, the last response arrives long before the 10 s are over."""
    async with served(echo) as address, asyncio.timeout(5):
        seen = await run_load([address], Lines(), say, Load(users=2, seconds=10, rate=0.001))

    assert (1, []) == (len(seen.latencies), seen.refusals)


async def test_a_rejected_request_counts_as_a_failure_without_a_latency():
    async with served(lambda writer, line: writer.write(b"no\n")) as address:
        seen = await run_load([address], Lines(), say, Load(users=3, seconds=0))

    assert ([], ["no\n"] * 3) == (seen.latencies, [str(each) for each in seen.refusals])


async def test_a_broken_connection_counts_as_one_failure_and_the_others_continue():
    is_first = True

    def break_once(writer: asyncio.StreamWriter, line: bytes) -> None:
        nonlocal is_first
        if is_first:
            writer.close()
        else:
            writer.write(line)
        is_first = False

    async with served(break_once) as address:
        seen = await run_load([address], Lines(), say, Load(users=2, seconds=0.02))

    assert 1 == len(seen.refusals)
    assert len(seen.latencies) > 1


async def test_a_run_ends_when_no_connection_is_left():
    async with served(lambda writer, line: writer.close()) as address, asyncio.timeout(5):
        seen = await run_load([address], Lines(), say, Load(users=2, seconds=10, rate=1000.0))

    assert [] == seen.latencies
    assert {"the connection was closed", "no connection is left"} >= {str(each) for each in seen.refusals}


async def test_a_server_greeting_is_passed_to_the_workload():
    class Polite(Lines):
        def greet(self) -> Work:
            greeting = yield b""
            return greeting.decode()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"welcome\n")
        async for line in reader:
            writer.write(line)
        writer.close()

    told = []

    def listen(place: str) -> Work:
        told.append(place)
        yield b"\n"

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        await run_load([server.sockets[0].getsockname()], Polite(), listen, Load(users=3, seconds=0))

    assert ["welcome\n"] * 3 == told


def test_a_ratio_is_significant_if_eight_of_nine_pairs_agree():
    assert is_beyond_noise([0.9] * 8 + [1.1])
    assert is_beyond_noise([1.1] * 9)
    assert not is_beyond_noise([0.9] * 7 + [1.1] * 2)
    assert not is_beyond_noise([1.0] * 9)
