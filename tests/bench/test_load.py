"""Tests the load generator of the benchmarks against an in-process server with a line protocol."""

import asyncio
from types import SimpleNamespace

import pytest

from bench.compare import is_beyond_noise
from bench.users import Refused, connected, do_work


def say(place):
    """Sends one line and expects its echo."""
    answer = yield b"yes\n"
    if answer != b"yes\n":
        raise Refused(answer.decode())


async def load(answer, *, users, seconds=0, work=say, greet=None):
    """Runs a load against a server that sends `answer(line)`, or closes the connection if that is None."""
    handlers = []

    async def serve(reader, writer):
        handlers.append(asyncio.current_task())
        while (line := await reader.readline()) and (reply := answer(line)):
            writer.write(reply)
        writer.close()

    lines = SimpleNamespace(greet=greet, answer_length=lambda arrived: arrived.find(b"\n") + 1)
    async with await asyncio.start_server(serve, "127.0.0.1") as server, asyncio.timeout(5):
        async with connected([server.sockets[0].getsockname()], lines, users) as crowd:
            seen = await do_work(crowd, work, seconds)
        await asyncio.gather(*handlers)
    return seen


async def test_each_user_runs_one_operation_and_a_rejected_one_has_no_latency():
    replies = iter([b"no\n", b"yes\n", b"yes\n"])

    seen = await load(lambda line: next(replies), users=3)

    assert (2, {"no\n": 1}) == (seen.successes, seen.errors)


@pytest.mark.long
async def test_a_broken_connection_counts_as_one_failure_and_the_others_continue():
    replies = iter([None])

    seen = await load(lambda line: next(replies, line), users=2, seconds=0.2)

    assert 1 == seen.failures
    assert seen.successes > 1


async def test_a_run_ends_when_no_connection_is_left():
    seen = await load(lambda line: None, users=2, seconds=10)

    assert (0, {"the connection was closed": 2}) == (seen.successes, seen.errors)


async def test_the_result_of_the_handshake_is_passed_to_the_workload():
    places = []

    def greet():
        return (yield b"welcome\n")

    def work(place):
        places.append(place)
        return say(place)

    await load(lambda line: line, users=3, work=work, greet=greet)

    assert [b"welcome\n"] * 3 == places


def test_a_ratio_is_significant_if_eight_of_nine_pairs_agree():
    assert is_beyond_noise([0.9] * 8 + [1.1])
    assert is_beyond_noise([1.1] * 9)
    assert not is_beyond_noise([0.9] * 7 + [1.1] * 2)
    assert not is_beyond_noise([1.0] * 9)
