"""Kills the leader of a busy cluster and prints throughput and errors for each second.

    python -m bench.demo [--seconds 12] [--picture FILE.png]   (`make demo`)

Three nodes run all services. Client tasks acquire locks, send and receive messages, and write and read the cache.
After a third of the time, the leader of the lock group is killed without a clean shutdown. It is restarted later.
At the end, every sent message must have arrived.
"""

import argparse
import asyncio
import itertools
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.markup import escape

import mufakat
import mufakat.testing

#: Concurrent client tasks of each kind. Each task sends one request at a time.
PROGRAMS = 2
BAR_WIDTH = 30
#: Time limit for the last messages to arrive.
DRAIN_SECONDS = 15.0
#: Width of a time bucket in the chart.
SLICE_SECONDS = 0.05

#: A client task that sends requests until it is cancelled.
Program = Callable[[mufakat.Client, "Observations", int], Coroutine[Any, Any, None]]

console = Console(highlight=False)


@dataclass(slots=True)
class Observations:
    """Observations of the client tasks. Times are seconds since the start."""

    began: float = field(default_factory=time.monotonic)
    #: End time and duration of each successful call.
    calls: list[tuple[float, float]] = field(default_factory=list)
    errors: list[float] = field(default_factory=list)
    #: Time and description of each cluster event.
    events: list[tuple[float, str]] = field(default_factory=list)
    #: Number of events that were already printed.
    shown: int = 0
    sent: set[int] = field(default_factory=set)
    arrived: set[int] = field(default_factory=set)
    #: Set when a message arrives.
    news: asyncio.Event = field(default_factory=asyncio.Event)

    def now(self) -> float:
        return time.monotonic() - self.began

    def note(self, event: str) -> None:
        self.events.append((self.now(), event))

    async def call(self, work: Awaitable[Any]) -> Any:
        """Awaits and records one call. Returns its result, or None if the call failed."""
        began = self.now()
        try:
            answer = await work
        except mufakat.MufakatError:
            self.errors.append(self.now())
            return None
        self.calls.append((self.now(), self.now() - began))
        return answer

    def slices(self, seconds: int) -> list[int]:
        """Returns the number of completed calls in each time bucket of the first `seconds` seconds."""
        counts = [0] * round(seconds / SLICE_SECONDS)
        for at, _ in self.calls:
            if at < seconds:
                counts[int(at / SLICE_SECONDS)] += 1
        return counts

    def gap(self) -> float:
        """Returns the longest interval without a completed call."""
        return max((after - before for (before, _), (after, _) in itertools.pairwise(self.calls)), default=0.0)

    def between(self, begin: float, end: float) -> list[float]:
        """Returns the durations of the calls that completed between `begin` and `end`."""
        return [took for at, took in self.calls if begin <= at < end]


# Client tasks


async def take_locks(client: mufakat.Client, told: Observations, number: int) -> None:
    for count in itertools.count():
        body = {"key": f"job:{number}", "client_id": f"program-{number}"}
        await told.call(client.ask("lock.acquire" if count % 2 == 0 else "lock.release", body))


async def send(client: mufakat.Client, told: Observations, number: int) -> None:
    queue = client.queue("demo")
    for count in itertools.count():
        message = count * PROGRAMS + number
        if await told.call(queue.send(message)) is not None:
            told.sent.add(message)


async def receive(client: mufakat.Client, told: Observations, number: int) -> None:
    queue = client.queue("demo")
    while True:
        # This long poll blocks by design, so it is not recorded as a call.
        for message in await queue.take_many(50, wait=5.0):
            if await told.call(message.ack()):
                told.arrived.add(message.payload)
                told.news.set()


async def use_cache(client: mufakat.Client, told: Observations, number: int) -> None:
    cache = client.cache(prefix="demo:")
    for count in itertools.count():
        await told.call(cache.put(str(number), count) if count % 5 == 0 else cache.get(str(number)))


# Demo run and output


async def show(seconds: int, picture: str) -> int:
    console.print("Starting three nodes, each with locks, queues and a cache…")
    async with mufakat.testing.cluster() as cluster, mufakat.connect(cluster.addresses) as client:
        told = Observations()

        def begin(*kinds: Program) -> list[asyncio.Task[None]]:
            return [asyncio.create_task(kind(client, told, number)) for kind in kinds for number in range(PROGRAMS)]

        programs, receivers = begin(take_locks, send, use_cache), begin(receive)
        accident = asyncio.create_task(kill_and_restart_leader(cluster, told, seconds / 3))
        for second in range(1, seconds + 1):
            await asyncio.sleep(told.began + second - time.monotonic())
            print_second(told, second)
        await accident
        for program in programs:
            program.cancel()
        is_whole = await has_arrived(told)
        for receiver in receivers:
            receiver.cancel()
        await asyncio.gather(*programs, *receivers, return_exceptions=True)
    print_summary(told)
    if picture:
        draw(told, seconds, Path(picture))
    return int(not is_whole)


async def kill_and_restart_leader(cluster: mufakat.testing.AsyncCluster, told: Observations, after: float) -> None:
    await asyncio.sleep(after)
    leader = await cluster.leader("lock")
    told.note(f"{leader} leads the locks, and is killed")
    failover = await cluster.kill_leader("lock")
    told.note(f"{failover.new} leads now, {failover.seconds * 1000:.0f} ms after the kill")
    await asyncio.sleep(after)
    await cluster.start(leader)
    told.note(f"{leader} is back, and catches up")


async def has_arrived(told: Observations) -> bool:
    """Waits up to `DRAIN_SECONDS` for all sent messages. Returns True if they all arrived."""
    with suppress(TimeoutError):
        async with asyncio.timeout(DRAIN_SECONDS):
            while not told.sent <= told.arrived:
                await told.news.wait()
                told.news.clear()
    return told.sent <= told.arrived


def print_second(told: Observations, second: int) -> None:
    took = told.between(second - 1, second)
    most = max(len(told.between(each - 1, each)) for each in range(1, second + 1)) or 1
    bar = "█" * round(BAR_WIDTH * len(took) / most)
    errors = sum(second - 1 <= at < second for at in told.errors)
    slowest = max(took, default=0.0) * 1000
    console.print(
        f"{second:3} s  [cyan]{bar:<{BAR_WIDTH}}[/] {len(took):6,} calls  slowest {slowest:5.0f} ms  "
        f"{f'[red]{errors} errors[/]' if errors else '[green]no error[/]'}"
    )
    for at, event in told.events[told.shown :]:
        console.print(f"       [bold yellow]{at:6.3f} s: {escape(event)}[/]")
    told.shown = len(told.events)


def print_summary(told: Observations) -> None:
    missing = len(told.sent - told.arrived)
    console.print(
        f"\n{len(told.calls):,} calls, {len(told.errors)} of them failed. The longest time in which none ended was "
        f"{told.gap() * 1000:.0f} ms.\n{len(told.sent):,} messages were sent, and "
        + (f"[red]{missing:,} of them have not arrived.[/]" if missing else "[green]every one has arrived.[/]"),
        soft_wrap=True,
    )


def draw(told: Observations, seconds: int, path: Path) -> None:
    """Draws the throughput over time and marks the cluster events."""
    from matplotlib import pyplot

    counts = [calls / SLICE_SECONDS for calls in told.slices(seconds)]
    slices = [number * SLICE_SECONDS for number in range(len(counts))]
    figure, axes = pyplot.subplots(figsize=(10, 3.6), layout="constrained")
    axes.fill_between(slices, counts, step="post", color="#0e7c86", alpha=0.85, linewidth=0)
    axes.set(xlim=(0, seconds), ylim=(0, max(counts) * 1.35), xlabel="seconds", ylabel="calls a second")
    axes.spines[["top", "right"]].set_visible(False)
    for number, (at, event) in enumerate(told.events):
        axes.axvline(at, color="#9a5b00", linewidth=1.2)
        height = max(counts) * (1.28 - 0.09 * number)
        axes.annotate(event, (at, height), (5, 0), textcoords="offset points", fontsize=9)
    axes.set_title(f"{len(told.calls):,} calls, {len(told.errors)} failed, while the leader is killed", loc="left")
    figure.savefig(path, dpi=130)
    console.print(f"The chart is in {path}.")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seconds", type=int, default=12, help="duration of the load [12]")
    parser.add_argument("--picture", default="", help="a PNG to write; needs matplotlib")
    asked = parser.parse_args()
    return asyncio.run(show(max(asked.seconds, 6), asked.picture))


if __name__ == "__main__":
    sys.exit(main())
