"""Loads the queues of three local nodes at full speed, and checks memory, throttling, keys and lost messages."""

import argparse
import asyncio
import time
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack

import uvloop

import mufakat
from bench.costs.memory import resident_bytes
from bench.cpu_time import listeners
from bench.program import run_program
from bench.soak import checks
from bench.soak.checks import Progress, Verdict
from bench.soak.clients import LIBRARY_CLIENTS, Library, QueueClient, SqsFifo
from bench.soak.load import Load
from bench.systems import SEND
from bench.systems.mufakat import Mufakat, leader_first
from bench.users import Address

SAMPLE_SECONDS = 5
#: The user's key is repeated after nine minutes, or after three quarters of a shorter run.
KEY_SECONDS = 540
#: Time for the last messages to arrive. It includes a redelivery after the visibility timeout.
DRAIN_SECONDS_MAX = 60
LABELS = {True: "ok", False: "FAILED", None: "skipped"}


async def soak(addresses: Sequence[Address], seconds: int, only: str | None) -> list[Verdict]:
    urls = ["http://{}:{}".format(*each) for each in addresses]
    async with AsyncExitStack() as stack:
        client, *others = [await stack.enter_async_context(mufakat.connect(urls)) for _ in range(1 + LIBRARY_CLIENTS)]
        sqs = await stack.enter_async_context(SqsFifo(leader_first(addresses, SEND)[0]))
        tasks = await stack.enter_async_context(asyncio.TaskGroup())
        clients: dict[str, QueueClient] = {"library": Library(others, addresses), "sqs": sqs}
        loads = {name: Load(each) for name, each in clients.items() if only in (None, name)}
        key = tasks.create_task(repeat_key(client.queue("keyed"), min(KEY_SECONDS, seconds * 0.75)))
        running = [tasks.create_task(each.run()) for each in loads.values()]
        verdicts = await watch(loads, addresses, seconds)
        for load in loads.values():
            load.stop()
        _, unfinished = await asyncio.wait(running, timeout=DRAIN_SECONDS_MAX)
        for task in unfinished:
            task.cancel()
        return [*verdicts, await key, *[await count_messages(client, *each) for each in loads.items()]]


async def watch(loads: Mapping[str, Load], addresses: Sequence[Address], seconds: int) -> list[Verdict]:
    """Prints the progress for `seconds`, and then evaluates throttling and memory."""
    memory: dict[int, list[tuple[float, int]]] = {listeners([each])[0]: [] for each in addresses}
    progress = {name: [Progress(0, 0, 0)] for name in loads}
    began, now_s = time.monotonic(), 0.0
    while now_s < seconds:
        await asyncio.sleep(SAMPLE_SECONDS)
        throttled = {name: await load.client.throttled() for name, load in loads.items()}
        now_s = time.monotonic() - began
        parts = [f"{now_s:4.0f} of {seconds} s"]
        for name, load in loads.items():
            before = progress[name][-1]
            progress[name].append(Progress(now_s, load.accepted, throttled[name]))
            rate = (load.accepted - before.accepted) / (now_s - before.seconds)
            parts.append(f"{name} {rate:6,.0f}/s, backlog {load.backlog:5,}, throttled {throttled[name]:,}")
        for process, history in memory.items():
            history.append((now_s, resident_bytes(process)))
        sizes = " ".join(str(history[-1][1] >> 20) for history in memory.values())
        print(*parts, f"{sizes} MiB", sep=" | ", flush=True)
    return [
        *(checks.throttling(name, history) for name, history in progress.items()),
        *(checks.memory(f"node{number}", history) for number, history in enumerate(memory.values(), 1)),
    ]


async def repeat_key(queue: mufakat.Queue, seconds: float) -> Verdict:
    first = await queue.send("order", key="order-1")
    await asyncio.sleep(seconds)
    second = await queue.send("order", key="order-1")
    return Verdict(first == second, f"a user's key gave message {first}, and message {second} after {seconds:.0f} s")


async def count_messages(client: mufakat.Client, name: str, load: Load) -> Verdict:
    """Fails unless each accepted message was enqueued once, consumed and acknowledged."""
    stats = await client.queue(load.client.queue).stats()
    enqueued, acknowledged = stats["enqueued_total"], stats["acknowledged_total"]
    return Verdict(
        0 < load.accepted == enqueued == load.consumed == acknowledged,
        f"{name}: {load.accepted:,} accepted, {enqueued:,} enqueued, {load.consumed:,} consumed, "
        f"{acknowledged:,} acknowledged",
    )


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.soak", description=__doc__)
    parser.add_argument("--seconds", type=int, default=checks.FULL_SECONDS, help="default: %(default)s")
    parser.add_argument("--only", choices=("library", "sqs"), help="default: both at once")
    arguments = parser.parse_args()
    if arguments.seconds < SAMPLE_SECONDS:
        parser.error(f"--seconds must be at least {SAMPLE_SECONDS}")
    with Mufakat().running(3) as addresses:
        verdicts = uvloop.run(soak(addresses, arguments.seconds, arguments.only))
    for passed, text in verdicts:
        print(f"{LABELS[passed]:8}{text}")
    return int(any(each.passed is False for each in verdicts))


if __name__ == "__main__":
    run_program(main)
