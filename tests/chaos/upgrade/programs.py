"""Typical programs that use the Python library and the commands. Each program has its own client."""

import asyncio
import json
import os
import random
import signal
import sys
import time
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from pathlib import Path
from secrets import token_hex
from typing import Any

import mufakat
import mufakat.sync
from tests.chaos.upgrade.checker import CHANGE, ERRORS, MISSED, OVERLAPS, VALUE, Checker
from tests.chaos.upgrade.jobs import noted

ROOT = Path(__file__).parents[3]
#: The commands are installed next to the Python interpreter.
BIN = Path(sys.executable).parent

#: Longer than the restart of a node.
LONG_SECONDS = 6.0
SHORT_SECONDS = 0.05
#: An undelivered message is redelivered after this time.
VISIBILITY_SECONDS = 10.0
#: Shorter than a long job and shorter than a restart.
SHORT_VISIBILITY_SECONDS = 2.0
#: The delay before a program that has exited is restarted.
AGAIN_SECONDS = 1.0
#: The grace period after SIGTERM.
END_SECONDS = 10.0
#: The timeout of calls that are expected to time out. It is long enough to span several restarts.
EXPECTED_TIMEOUT_SECONDS = 12.0
#: The allowed deviation from a requested wait time.
INEXACT_SECONDS = 1.0
#: The run time of the cached function.
LOAD_SECONDS = 0.05


class Run:
    """The state that all programs of a run share.

    Args:
        nodes: the node addresses, separated by commas.
        folder: the directory for the journal and the logs of the programs.
    """

    def __init__(self, nodes: str, folder: Path, seed: int) -> None:
        self.nodes = nodes
        self.folder = folder
        self.journal = folder / "journal"
        self.judge = Checker()
        self._random = random.Random(seed)
        #: The time at which each number was written. Watches must report these numbers.
        self.written_s: dict[int, float] = {}
        #: The last number that each watch reported, or 0 after a `gap` event.
        self.told: dict[mufakat.Client, int] = {}

    def chance(self) -> random.Random:
        """Returns an independent random number generator for one program."""
        return random.Random(self._random.random())

    def on_watching(self, watcher: mufakat.Client) -> None:
        """Records how long ago the watcher's next number was written. Called for each event and after the run."""
        number = self.told.get(watcher, 0) + 1
        if number > 1 and number in self.written_s:
            self.judge.on_waited(CHANGE, time.monotonic() - self.written_s[number], f"number {number}")


#: A program runs until it is cancelled.
Program = Callable[[Run], Coroutine[Any, Any, object]]


async def keep(run: Run, name: str, program: Program, queue: str = "") -> None:
    """Runs a program and restarts it when it exits, like a supervisor. `queue` is the queue that it consumes."""
    while True:
        try:
            await program(run)
            run.judge.find(ERRORS, f"{name} has ended")
        except Exception as error:
            run.judge.find(ERRORS, f"{name}: {error!r}")
        run.judge.on_consumer_ended(queue)
        await asyncio.sleep(AGAIN_SECONDS)


# Consumers


async def coroutine_worker(run: Run) -> None:
    async with mufakat.connect(run.nodes) as client:

        @client.queue("coroutines", visibility=VISIBILITY_SECONDS).worker()
        async def work(job: Mapping[str, Any]) -> None:
            with noted(job) as seconds:
                await asyncio.sleep(seconds)

        await client.run()


async def thread_worker(run: Run) -> None:
    """Runs a synchronous worker whose long jobs exceed the visibility timeout."""
    client = mufakat.sync.connect(run.nodes)

    @client.queue("threads", visibility=SHORT_VISIBILITY_SECONDS).worker()
    def work(job: Mapping[str, Any]) -> None:
        with noted(job) as seconds:
            time.sleep(seconds)

    try:
        # Equivalent to `client.run()`, which only Ctrl-C could stop.
        await asyncio.wrap_future(client.begin(lambda behind: behind.run()))
    finally:
        await asyncio.to_thread(client.close)


async def taker(run: Run, queue: str, wait: float) -> None:
    """Consumes messages one at a time with `take`."""
    async with mufakat.connect(run.nodes) as client:
        messages = client.queue(queue, visibility=VISIBILITY_SECONDS)
        while True:
            asked_s = time.monotonic()
            message = await messages.take(wait=wait)
            if message is not None:
                async with message:
                    with noted(message.payload) as seconds:
                        await asyncio.sleep(seconds)
            else:
                _check_wait(run, "take", wait, asked_s)


def _check_wait(run: Run, call: str, wait: float, asked_s: float) -> None:
    """Checks that a call that started at `asked_s` and returned nothing took about `wait` seconds."""
    waited_s = time.monotonic() - asked_s
    if abs(waited_s - wait) > INEXACT_SECONDS:
        run.judge.find(ERRORS, f"{call}(wait={wait:g}) got nothing, and said so after {waited_s:.1f} s")


async def polls_empty_queue(run: Run) -> None:
    """Waits on a queue that stays empty."""
    await taker(run, "empty", EXPECTED_TIMEOUT_SECONDS)


async def command(run: Run, *words: str, **environ: str) -> None:
    """Runs a command as a subprocess with its own log file."""
    with (run.folder / f"{words[0]}.log").open("ab") as log:
        process = await asyncio.create_subprocess_exec(
            BIN / words[0],
            *words[1:],
            cwd=ROOT,
            env={**os.environ, "MUFAKAT_NODES": run.nodes, **environ},
            stdin=asyncio.subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            # Keep Ctrl-C from reaching the subprocess. The main process stops it gracefully.
            start_new_session=True,
        )
    try:
        raise RuntimeError(f"`{words[0]}` has ended with exit code {await process.wait()}")
    finally:
        await _end(process)


async def _end(process: asyncio.subprocess.Process) -> None:
    """Stops a process gracefully if possible, then kills its process group."""
    with suppress(ProcessLookupError):
        process.terminate()
    with suppress(TimeoutError):
        async with asyncio.timeout(END_SECONDS):
            await process.wait()
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    await process.wait()


async def queue_run(run: Run) -> None:
    job = (sys.executable, str(Path(__file__).with_name("jobs.py")))
    await command(run, "mufakat", "queue", "run", "--concurrency", "4", "command", "--", *job)


async def celery_worker(run: Run) -> None:
    words = ("-q", "-A", "tests.chaos.upgrade.celery_tasks", "worker", "--concurrency", "4", "-l", "warning")
    await command(run, "celery", *words, UPGRADE_BROKER=broker_of(run))


async def taskiq_worker(run: Run) -> None:
    words = ("tests.chaos.upgrade.taskiq_tasks:broker", "--workers", "1", "--log-level", "WARNING")
    await command(run, "taskiq", "worker", *words)


def broker_of(run: Run) -> str:
    return f"mufakat://{run.nodes.replace('http://', '')}//"


# Locks


async def _lock(run: Run, key: str, wait: float | None, seconds: float) -> None:
    """Acquires and releases a lock in a loop. The short TTL forces renewals while a node is down."""
    chance = run.chance()
    async with mufakat.connect(run.nodes) as client:
        lock = client.lock(key, ttl=3.0, wait=wait)
        while True:
            asked_s = time.monotonic()
            async with lock as held:
                with run.judge.locked(key, held.token, asked_s):
                    await asyncio.sleep(chance.random() * seconds)
            run.judge.on_released(key)
            await asyncio.sleep(chance.random() * SHORT_SECONDS)


async def waits_for_lock(run: Run) -> None:
    await _lock(run, "waited for", 60.0, 0.3)


async def holds_lock_long(run: Run) -> None:
    await _lock(run, "held long", None, LONG_SECONDS)


async def tries_lock(run: Run) -> None:
    """Acquires a lock without waiting. No other program uses the key, so this must always succeed."""
    await _lock(run, f"tried {token_hex(3)}", 0.0, 0.3)


async def waits_for_held_lock(run: Run) -> None:
    """Waits for a lock that another client of this program never releases."""
    connect = mufakat.connect
    async with connect(run.nodes) as other, connect(run.nodes) as client, other.lock("never free", ttl=3.0) as held:
        while True:
            asked_s = time.monotonic()
            with suppress(mufakat.LockTimeout):
                async with client.lock(held.key, wait=EXPECTED_TIMEOUT_SECONDS) as second:
                    run.judge.find(OVERLAPS, f"{second} beside {held}")
            _check_wait(run, "lock", EXPECTED_TIMEOUT_SECONDS, asked_s)


# The cache


async def writes(run: Run) -> None:
    """Writes consecutive numbers, each under its own key."""
    async with mufakat.connect(run.nodes) as client:
        cache = client.cache(prefix="watched:")
        while True:
            number = len(run.written_s) + 1
            await cache.put(str(number), number, ttl=60)
            run.written_s[number] = time.monotonic()
            await asyncio.sleep(SHORT_SECONDS)


async def watches(run: Run) -> None:
    """Checks that a watch reports every number, or a `gap` event for skipped numbers."""
    async with mufakat.connect(run.nodes) as client:
        try:
            async for change in client.cache(prefix="watched:").watch():
                if change.cause not in ("write", "gap"):
                    continue
                run.on_watching(client)
                last, number = run.told.get(client, 0), int(change.key or 0)
                if last and number > last + 1:
                    run.judge.find(MISSED, f"{number} came after {last}")
                run.told[client] = number
        finally:
            run.told.pop(client, None)


async def calls_cached(run: Run) -> None:
    """Calls a cached function with few distinct arguments, so that many calls are hits."""
    chance = run.chance()
    async with mufakat.connect(run.nodes) as client:

        @client.cache(prefix="cached:").cached(key="{number}", ttl=0.5)
        async def load(number: int) -> str:
            await asyncio.sleep(LOAD_SECONDS)
            return json.dumps(number)

        while True:
            number = chance.randrange(3)
            asked_s = time.monotonic()
            if await load(number) != json.dumps(number):
                run.judge.find(ERRORS, f"the cached function gave a wrong value for {number}")
            run.judge.on_waited(VALUE, time.monotonic() - asked_s - LOAD_SECONDS, f"{number}")
            await asyncio.sleep(SHORT_SECONDS)
