"""Tests that a node keeps the addresses of host names, and follows a name that moves (common/lookups.py)."""

import asyncio
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from random import Random

import pytest

from mufakat_server.common import lookups as module
from mufakat_server.common.lookups import Lookups, look_up
from tests.helpers import eventually
from tests.name_server import NameServer

A, B, C = "192.0.2.1", "192.0.2.2", "192.0.2.3"


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> NameServer:
    monkeypatch.setattr(module, "LOOKUP_PAUSE_S", 0)
    monkeypatch.setattr(module, "LOOKUP_PATIENCE_S", 60)
    return NameServer(a=[A])


@pytest.fixture
async def lookups(names: NameServer) -> AsyncIterator[Lookups]:
    made = Lookups(names.look_up)
    yield made
    await made.close()


@pytest.mark.parametrize("fault", [NameServer.hang, NameServer.fail])
async def test_a_known_name_needs_no_name_server(names, lookups, fault, monkeypatch):
    monkeypatch.setattr(module, "LOOKUP_PATIENCE_S", 0.02)
    assert list(await lookups.kept("a")) == [A]
    fault(names)

    for _ in range(3):
        with pytest.raises(StopIteration) as returned:
            lookups.kept("a").send(None)
        assert returned.value.value == [A]
        assert list(await lookups.current("a")) == [A]


@pytest.mark.parametrize("callers", [3, 300])
async def test_a_hanging_name_has_one_lookup_and_delays_no_other_name(names, lookups, callers):
    names.hang()
    waiting = [asyncio.create_task(lookups.kept("b")) for _ in range(callers)]
    await eventually(lambda: names.asked == ["b"])
    names.is_hanging = False

    assert list(await lookups.kept("a")) == [A]
    assert names.asked == ["b", "a"]
    for each in waiting:
        each.cancel()


async def test_an_answer_that_comes_after_its_caller_has_left_is_used(names, lookups):
    names.hang()
    caller = asyncio.create_task(lookups.kept("a"))
    await eventually(lambda: names.asked)
    caller.cancel()

    names.heal()
    names.hang()

    assert list(await lookups.kept("a")) == [A]


async def test_an_unknown_name_is_an_error_and_is_counted(lookups):
    with pytest.raises(OSError, match="not known"):
        await lookups.kept("b")

    assert lookups.failed == {"b": 1}


async def test_many_connections_cause_one_lookup(names, lookups, monkeypatch):
    monkeypatch.setattr(module, "LOOKUP_PAUSE_S", 60)

    for _ in range(20):
        await lookups.current("a")

    assert names.asked == ["a"]


async def test_the_address_that_worked_stays_first_until_it_fails(names, lookups):
    lookups.on_reached("a", A)
    names.records["a"] = [B]

    assert list(await lookups.current("a")) == [B]
    assert await lookups.kept("a") == [A, B]
    lookups.on_not_reached("a")
    assert await lookups.kept("a") == [B, A]


async def test_the_source_of_a_connection_counts_only_while_it_is_open(names, lookups):
    names.fail()

    lookups.set_source("a", "node1", C)
    assert await lookups.kept("a") == [C]
    lookups.set_source("a", "node1", "")
    with pytest.raises(OSError, match="Temporary failure"):
        await lookups.kept("a")


async def test_a_source_never_races_with_an_address_that_comes_before_it(names, lookups):
    """aiohttp also tries the next address after 250 ms, and takes the first connection that opens."""
    lookups.on_reached("a", A)
    lookups.set_source("a", "node1", C)

    assert await lookups.kept("a") == [A]
    lookups.on_not_reached("a")
    assert await lookups.kept("a") == [C, A]


@pytest.mark.parametrize("seed", range(10))
async def test_failures_reach_the_right_address_in_any_order_of_the_answers(names, lookups, seed):
    random = Random(seed)
    everything = [f"192.0.2.{number}" for number in range(1, 7)]
    for _ in range(10):
        answer = names.records["a"] = random.sample(everything, random.randint(1, 4))
        source = random.choice(everything)
        lookups.set_source("a", "node1", source)
        right, tried = random.choice([*answer, source]), []

        while right not in tried[-1:]:
            assert len(tried) < len(answer) + 2
            random.shuffle(answer)
            await lookups.current("a")
            tried.append((await lookups.kept("a"))[0])
            lookups.on_not_reached("a")
        lookups.on_reached("a", right)

        assert (await lookups.kept("a"))[0] == right


async def test_the_system_finds_localhost_and_rejects_an_invalid_name():
    assert set(await look_up("localhost")) & {"127.0.0.1", "::1"}
    with pytest.raises(OSError, match="not valid"):
        await look_up("a" * 64 + ".test")


async def test_the_error_of_the_system_reaches_the_caller(monkeypatch):
    def fail(*_, **__):
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure")

    monkeypatch.setattr(socket, "getaddrinfo", fail)

    with pytest.raises(socket.gaierror, match="Temporary failure"):
        await look_up("a.test")


@pytest.mark.long
def test_hanging_lookups_leave_the_shared_threads_free_and_do_not_delay_the_exit():
    program = """
import asyncio, socket, threading, uvloop
from mufakat_server.common.lookups import Lookups

async def main():
    began, lookups = threading.Semaphore(0), Lookups()
    socket.getaddrinfo = lambda *_, **__: (began.release(), threading.Event().wait())
    waiting = [asyncio.create_task(lookups.kept(f"{number}.test")) for number in range(40)]
    for _ in waiting:
        await asyncio.to_thread(began.acquire)
    await lookups.close()
    print("closed")

uvloop.run(main())
"""

    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True)

    assert ended.stdout == "closed\n"
