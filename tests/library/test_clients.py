"""Tests the lifecycle of a client: several event loops, threads, forks and shutdown."""

import asyncio
import gc
import subprocess
import sys
import warnings
from asyncio.subprocess import PIPE, STDOUT
from collections.abc import AsyncGenerator, Iterator
from threading import current_thread
from types import SimpleNamespace

import pytest

import mufakat
import mufakat.sync
from mufakat._client import base
from tests.helpers import eventually
from tests.library.scripted import ScriptedNode, given, granted, scripted

# Event loops and forks


async def output_of(program: str, node: ScriptedNode, *options: str) -> str:
    """Runs a program with the node's address, checks that it succeeds, and returns its output."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, *options, "-c", program, node.address, stdout=PIPE, stderr=STDOUT
    )
    async with asyncio.timeout(20):
        said, _ = await process.communicate()
    assert 0 == process.returncode, said
    return said.decode()


LOOPS = """
import asyncio, gc, sys
import mufakat

mk = mufakat.connect(sys.argv[1])
queue, lock = mk.queue("q"), mk.lock("a")

async def work():
    # The development mode would report slow callbacks on a busy host.
    asyncio.get_running_loop().slow_callback_duration = 60
    async with lock:
        await queue.send(1)
    async with await queue.take(wait=1):
        await asyncio.sleep(0.15)

async def work_and_close():
    async with mk:
        await work()

for each in (work, work, work_and_close, work):
    asyncio.run(each())
    gc.collect()
"""


@pytest.mark.long
async def test_client_reconnects_in_each_event_loop_and_closes_with_it():
    """Regression: a second `asyncio.run` reused the connection of the first, closed loop."""
    async with scripted(queue_deq=given()) as (_, node):
        assert "" == await output_of(LOOPS, node, "-X", "dev")

        assert 4 == node.streams == len(node.of("queue.ack"))


PRELOADS = """
import asyncio, os, sys
import mufakat

mk = mufakat.connect(sys.argv[1])

async def work():
    async with mk:
        async with mk.lock("a"):
            await mk.cache().incr("a")

child = os.fork()
asyncio.run(work())
if child:
    assert os.waitpid(child, 0)[1] == 0
"""


@pytest.mark.long
async def test_forked_processes_use_distinct_owner_names_and_idempotency_keys():
    """With a shared name, both would hold the same lock. With a shared key, the second request would be skipped."""
    async with scripted(cache_incr={"value": 1}) as (_, node):
        assert "" == await output_of(PRELOADS, node)

        assert 2 == len({*node.values_of("lock.acquire", "client_id")})
        assert 2 == len({asked.options["idempotency_key"] for asked in node.of("cache.incr")})


FORKS = """
import gc, os, sys
import mufakat.sync

mk = mufakat.sync.connect(sys.argv[1])
queue, cache = mk.queue("q"), mk.cache()
queue.send("parent")
with mk.lock("a") as held:
    child = os.fork()
    if child == 0:
        gc.collect()
        queue.send("child")
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0
    queue.send("parent")
mk.close()
"""


@pytest.mark.long
async def test_forked_child_can_use_the_client_without_affecting_its_parent():
    """Regressions: the child waited for a thread that only the parent has, and it released the parent's lock."""
    async with scripted() as (_, node):
        assert "" == await output_of(FORKS, node, "-W", "ignore::DeprecationWarning")

        sent = node.of("queue.push")
        assert ["parent", "child", "parent"] == [asked.body["payload"] for asked in sent]
        assert sent[0].socket is sent[2].socket is not sent[1].socket
        assert 3 == len({asked.options["idempotency_key"] for asked in sent})
        assert 1 == len(node.of("lock.release"))


#: Imitates macOS, where a child does not inherit a kqueue. Python closes its object.
WITHOUT_SELECTORS = """
import os, selectors, sys
import mufakat.sync

class Selector(selectors.EpollSelector):
    def __init__(self):
        super().__init__()
        made.append(self._selector)

made, selectors.DefaultSelector = [], Selector
clients = [mufakat.sync.connect(sys.argv[1]) for _ in range(3)]
for client in clients[:2]:
    client.queue("q").send("parent")
child = os.fork()
for client in clients:
    client.queue("q").send("parent" if child else "child")
    client.close()
if child:
    assert os.waitpid(child, 0)[1] == 0
else:
    os._exit(0)
"""


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="needs epoll")
async def test_forked_child_can_use_a_client_whose_selector_it_has_not_inherited():
    # This handler must run before the library's.
    first = "import os; os.register_at_fork(after_in_child=lambda: [each.close() for each in made])"
    async with scripted() as (_, node):
        assert "" == await output_of(first + WITHOUT_SELECTORS, node, "-W", "ignore::DeprecationWarning")

        assert ["child"] * 3 + ["parent"] * 5 == sorted(node.values_of("queue.push", "payload"))


def test_sync_client_names_eventlet_when_it_refuses_it(monkeypatch):
    monkeypatch.setitem(sys.modules, "eventlet.patcher", SimpleNamespace(is_monkey_patched="thread".__eq__))

    with pytest.raises(RuntimeError, match="does not support eventlet"):
        mufakat.sync.connect("http://127.0.0.1:1").queue("q").send(1)


async def test_client_cannot_be_used_in_two_running_event_loops():
    """Regression: the call waited for a response that only the other loop could receive."""
    async with scripted() as (client, _):
        await client.queue("q").send(1)

        with pytest.raises(RuntimeError, match=r"belongs to another event loop.*mufakat\.sync"):
            await asyncio.to_thread(lambda: asyncio.run(client.queue("q").send(2)))

        await client.queue("q").send(3)


@pytest.mark.long
async def test_garbage_collected_client_disconnects():
    async with scripted() as (_, node):
        client = mufakat.connect(node.address)
        await client.queue("q").send(1)
        socket = node.asked[0].socket
        del client
        gc.collect()

        await eventually(lambda: socket.closed)


def test_async_generators_can_send_requests_during_loop_shutdown(node):
    """Regression: the client disconnected before the generators were closed."""
    client = mufakat.connect(node)
    left = []

    async def rows() -> AsyncGenerator[int]:
        try:
            yield 1
        finally:
            await client.cache().put("said at the end", True)

    async def begin() -> None:
        left.append(rows())
        await client.cache().delete("said at the end")
        await anext(left[0])

    async def look() -> object:
        return await client.cache().get("said at the end")

    asyncio.run(begin())

    assert asyncio.run(look()) is True


# Threads


async def test_stop_iteration_in_a_load_function_reaches_the_caller():
    """Regression: the caller waited forever, because a future cannot carry `StopIteration`."""

    def read() -> str:
        with mufakat.sync.connect(node.address) as mk:
            try:
                mk.cache().get_or_set("a", lambda _: next(iter([])))
            except StopIteration as error:
                return repr(error)

    script = {
        "cache_get": {"hit": False, "lease": 7},
        "cache_renew": {"ok": False},
        "cache_delete": {"deleted": False},
    }
    async with scripted(**script) as (_, node):
        async with asyncio.timeout(5):
            assert "StopIteration()" == await asyncio.to_thread(read)

        assert {"key": "a", "lease": 7} == (await node.wait_asked("cache.delete")).body


async def test_payload_iterator_runs_in_the_calling_thread():
    """The client's own thread renews locks, so it must not be blocked."""
    makers = []

    def payloads() -> Iterator[int]:
        makers.append(current_thread())
        yield 1

    def send() -> None:
        with mufakat.sync.connect(node.address) as mk:
            makers.append(current_thread())
            mk.queue("q").send_many(payloads())

    async with scripted(queue_enq_batch={"msg_ids": ["1"]}) as (_, node):
        await asyncio.to_thread(send)

    assert makers[0] is makers[1]


@pytest.mark.long
def test_error_is_the_last_output_of_a_failing_program(nowhere):
    """Regression: a misleading "Unclosed client session" followed the error."""
    program = f"import mufakat.sync; mufakat.sync.connect({nowhere!r}, timeout=0.1).queue('q').send(1)"

    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=20)

    assert ended.stderr.splitlines()[-1].startswith("mufakat.errors.Unavailable: No node of `queue` can be reached")


# Shutdown


async def test_close_ends_all_pending_calls():
    async with scripted(lock_acquire=None) as (client, node):
        threads = mufakat.sync.connect(node.address)
        waiting = {
            anext(client.queue("q").consume()): mufakat.Unavailable,
            anext(client.cache().watch()): mufakat.Unavailable,
            client.cache().put("a", 1): mufakat.OutcomeUnknown,
            # The outcome is known, because the client gives up the lock in either case.
            client.lock("a", wait=None).acquire(): mufakat.Unavailable,
            asyncio.to_thread(threads.lock("b", wait=None).acquire): mufakat.Unavailable,
            asyncio.to_thread(threads.ask, "lock.acquire", {"key": "c"}): mufakat.OutcomeUnknown,
        }
        tasks = [asyncio.create_task(each) for each in waiting]
        for operation, count in {"queue.consume": 1, "cache.watch": 1, "cache.put": 1, "lock.acquire": 3}.items():
            await node.wait_asked(operation, count)

        await client.close()
        await asyncio.to_thread(threads.close)

        async with asyncio.timeout(5):
            ends = await asyncio.gather(*tasks, return_exceptions=True)
        assert [*waiting.values()] == [*map(type, ends)]
        assert node.streams == 2
        with pytest.raises(mufakat.Unavailable):
            threads.queue("q").send(1)


async def test_close_releases_held_locks(caplog):
    """Regression: other owners waited for the whole TTL, and a renewal warning was logged every second."""
    async with scripted() as (client, node):
        inside = asyncio.Event()

        async def stay() -> None:
            async with client.lock("b"):
                inside.set()
                await asyncio.Event().wait()

        held = await client.lock("a").acquire()
        staying = asyncio.create_task(stay())
        await inside.wait()

        with pytest.raises(mufakat.LockLost):
            async with client.lock("c"):
                await client.close()
                # A holder that closes the client gets `LockLost` only at the end of its block.
                await asyncio.sleep(0)

        assert ["a", "b", "c"] == sorted(node.values_of("lock.release", "key"))
        assert held.lost
        with pytest.raises(mufakat.LockLost):
            await staying
        await held.release()
        assert not caplog.records


@pytest.mark.long
async def test_closed_client_does_not_reconnect(monkeypatch):
    """Regression: an unreleased lock was renewed forever, over a new connection that was never closed."""
    monkeypatch.setattr(base, "CLOSE_SECONDS", 0.1)
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        async with scripted(lock_acquire=granted(0.3), lock_release=None) as (client, node):
            held = await client.lock("a", ttl=0.3).acquire()

            await client.close()

            with pytest.raises(mufakat.Unavailable):
                await client.queue("q").send(1)
            assert await held.sleep_or_lost(5)
            assert node.streams == 1
        gc.collect()
