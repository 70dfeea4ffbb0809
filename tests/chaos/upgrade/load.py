"""Runs the client programs until the standard input ends. Their own process can use another library.

    python -m tests.chaos.upgrade.load NODES FOLDER SEED [--commands]

The first line of output has the library's folder, and appears once all programs work. The report follows at the end.
The exit code is 0 if no program was affected. This module must not import the server.
"""

import argparse
import asyncio
import os
import sys
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import mufakat
from tests.chaos.upgrade import programs
from tests.chaos.upgrade.checker import DEAD, LOOK_SECONDS, UNDONE
from tests.chaos.upgrade.jobs import JOURNAL_VARIABLE
from tests.chaos.upgrade.programs import Run, keep
from tests.chaos.upgrade.senders import COMMANDS, IN_PROCESS, QueueSetup, sends

#: The programs that do not consume a queue, with one entry for each instance.
OTHERS = (
    *(programs.polls_empty_queue,) * 3,
    programs.waits_for_held_lock,
    *(programs.waits_for_lock,) * 3,
    *(programs.holds_lock_long,) * 2,
    *(programs.tries_lock,) * 2,
    *(programs.watches,) * 3,
    *(programs.calls_cached,) * 3,
)
#: Time limit for the slowest program to start.
BEGIN_SECONDS_MAX = 60.0
#: An undelivered message is redelivered after at most 30 s, and must then be processed.
DRAIN_SECONDS_MAX = 45.0


class Background:
    """Tasks that are cancelled together."""

    def __init__(self) -> None:
        self._tasks: list[asyncio.Task[None]] = []

    def start(self, name: str, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.create_task(work, name=name))

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


async def work(run: Run, queues: Sequence[QueueSetup]) -> None:
    senders, others, told = Background(), Background(), asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(told), sys.stdin)
    try:
        await begin(run, queues, senders, others)
        print(Path(mufakat.__file__).parent, flush=True)
        await told.read()
        await senders.stop()
        await check_final_state(run)
    finally:
        await senders.stop()
        await others.stop()


async def begin(run: Run, queues: Sequence[QueueSetup], senders: Background, others: Background) -> None:
    """Starts all programs and waits until every queue has an active consumer."""
    async with mufakat.connect(run.nodes) as client:
        # In this queue, a single lost delivery turns the message into a dead letter.
        await client.ask("queue.config", {"queue": "idle", "max_deliveries": 1})
    others.start("read", run.judge.read(run.journal))
    # The start of the subprocesses takes all processors, and would delay the programs that time their calls.
    await serve_queues(run, [each for each in queues if each in COMMANDS], senders, others)
    for program in OTHERS:
        others.start(program.__name__, keep(run, program.__name__, program))
    senders.start("writes", keep(run, "writes", programs.writes))
    await serve_queues(run, [each for each in queues if each not in COMMANDS], senders, others)
    run.judge.begin()


async def serve_queues(run: Run, queues: Sequence[QueueSetup], senders: Background, others: Background) -> None:
    for setup in queues:
        name = setup.queue
        for program in setup.consumers:
            others.start(name, keep(run, name, program, name))
        for seconds in setup.seconds:
            senders.start(name, keep(run, f"sender to {name}", sends(setup, seconds)))
    async with asyncio.timeout(BEGIN_SECONDS_MAX):
        while not all(run.judge.is_consumed(setup.queue) for setup in queues):  # noqa: ASYNC110 - it has no event
            await asyncio.sleep(LOOK_SECONDS)


async def check_final_state(run: Run) -> None:
    """Waits for the remaining jobs after the senders have stopped, and reports unfinished jobs and late watches."""
    with suppress(TimeoutError):
        async with asyncio.timeout(DRAIN_SECONDS_MAX):
            for job in run.judge.undone:
                await job.done.wait()
    for watcher in run.told:
        run.on_watching(watcher)
    async with mufakat.connect(run.nodes) as client:
        for job in run.judge.undone:
            is_dead = not job.begun_s and await client.queue(job.queue).dead.list(contains=job.id)
            run.judge.find(DEAD if is_dead else UNDONE, job.id)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.upgrade.load")
    parser.add_argument("nodes")
    parser.add_argument("folder", type=Path)
    parser.add_argument("seed", type=int)
    parser.add_argument("--commands", action="store_true", help="add Celery, taskiq and `mufakat queue run`")
    options = parser.parse_args()
    run = Run(options.nodes, options.folder, options.seed)
    run.journal.touch()
    os.environ[JOURNAL_VARIABLE] = str(run.journal)
    try:
        asyncio.run(work(run, (*IN_PROCESS, *COMMANDS) if options.commands else IN_PROCESS))
    except KeyboardInterrupt:
        return 130
    print(run.judge.report())
    return 0 if run.judge.is_good else 1


if __name__ == "__main__":
    sys.exit(main())
