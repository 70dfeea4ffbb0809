"""Programs that use all services while a schedule of faults runs, and check what they observe.

They run at a fixed pace, so that each period has the same load.
"""

import asyncio
import math
import random
import time
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from itertools import count, islice, product
from typing import Any

import mufakat
from bench.users import Address
from tests.chaos.checkers import Calls, Counters, Holds, Messages, Verdict, listed
from tests.chaos.protocols import CALL_SECONDS, LOCK_WAIT_SECONDS, Http, Library, NoResponse, Redis, Sqs

CLIENTS = {"library": Library, "http": Http, "redis": Redis, "sqs": Sqs}

SHARED_LOCKS = 3
#: One lock is held for up to this long, so that it is held during each fault.
LONG_HOLD_SECONDS = 8.0
#: Redis increments its own counters, because each of its failed calls could hide a double increment by another
#: client. Every client reads every counter.
RETRIED_COUNTERS, REDIS_COUNTERS = ("counter-1", "counter-2", "counter-3"), ("redis-counter-1", "redis-counter-2")
COUNTERS = RETRIED_COUNTERS + REDIS_COUNTERS
BATCH, SEND_PAUSE_SECONDS = 10, 0.1
#: A queue may have this many messages more than its planned backlog.
BACKLOG_SLACK = 1_000
#: A queue keeps the large payloads on disk. The stream gets only small ones, because it is a part of the cache.
SMALL_BYTES, LARGE_BYTES = 100, 1_500
VALUE_BYTES = 8_000
#: This number of the latest values must be in the cache. They fill a small part of it.
RECENT_VALUES = 200
#: Programs also read this number of older values. They exceed the soak test's cache, so some are evicted.
OLD_VALUES = 12_000
#: The latest of these fill a quarter of that cache, so they cannot have been evicted.
KEPT_VALUES = 2_000
LABELS = {True: "ok", False: "FAILED", None: "skipped"}
FINDINGS_SHOWN_MAX = 20

#: A program repeats one step with its own client. Each entry has the operation that the protocol must offer, the
#: step (a method of `Workload`), and the mean time between its starts.
Programs = Sequence[tuple[str, str, float]]
PROGRAMS: Programs = (
    *[("lock", "lock", 0.1)] * 2,
    ("lock", "lock_long", 0.2),
    ("send", "send", SEND_PAUSE_SECONDS),
    ("receive", "receive", 0.1),
    ("increment", "increment", 0.1),
    *[("get", "read", 0.05)] * 2,
    ("put", "fill", 0.033),
)


def text_of(number: int, size: int) -> str:
    """Returns a text that depends on the number in all its parts, so that mixed or damaged texts are noticed."""
    part = f"{number}:"
    return (part * (size // len(part) + 1))[:size]


class Workload:
    def __init__(
        self,
        addresses: Mapping[str, Sequence[Address]],
        seed: int,
        *,
        period_s: float = math.inf,
        programs: Programs = PROGRAMS,
        clients: Mapping[str, Any] = CLIENTS,
    ) -> None:
        """`addresses` has the nodes for each protocol. `receive` lets a backlog grow for half of `period_s`."""
        self._addresses = addresses
        self._programs = programs
        self._clients = clients
        self._period_s = period_s
        self._random = random.Random(seed)
        self._began_s = time.monotonic()
        self._is_running = True
        self._is_draining = False
        self._numbers = count()
        self._recent: deque[int] = deque(maxlen=RECENT_VALUES)
        self._old: deque[int] = deque(maxlen=OLD_VALUES)
        #: The latest values that a read found evicted. No node may return them afterwards.
        self._evicted: deque[int] = deque(maxlen=3)
        self.evicted_reads = 0
        self.wrong: list[str] = []
        self.calls = Calls(self.wrong, (mufakat.MufakatError, NoResponse))
        self.messages = {name: Messages(self.wrong, name) for name in addresses}
        self._holds = Holds(self.wrong)
        self._counters = Counters(self.wrong)
        #: The time of the last success, by protocol and method.
        self._progress_s: dict[str, float] = {}
        #: The durations of the latest calls that do not wait on purpose, by protocol. The reader clears them.
        self.durations: defaultdict[str, list[float]] = defaultdict(list)

    @property
    def backlog(self) -> int:
        return sum(max(0, each.sent - each.consumed) for each in self.messages.values())

    @property
    def has_values(self) -> bool:
        return bool(self._recent)

    @property
    def _phase_s(self) -> float:
        """The time since the start of the current period."""
        return (time.monotonic() - self._began_s) % self._period_s

    def stalled(self, seconds: float) -> list[str]:
        """Returns the operations that have made no progress for this time."""
        return [what for what, at_s in self._progress_s.items() if time.monotonic() - at_s > seconds]

    @asynccontextmanager
    async def without_backlog(self, seconds_max: float) -> AsyncIterator[None]:
        """Pauses the senders until the block ends. The block begins when all messages are consumed."""
        self._is_draining = True
        until = time.monotonic() + seconds_max
        while self.backlog:
            if time.monotonic() > until:
                raise RuntimeError(f"{self.backlog:,} messages were not delivered within {seconds_max} s")
            await asyncio.sleep(0.1)
        yield
        self._is_draining = False

    async def run(self, client: mufakat.Client, faults: Awaitable[object], drain_seconds_max: float) -> list[Verdict]:
        """Runs the programs until `faults` ends. Then drains the queues, and checks the final state with `client`."""
        consumers = []
        async with asyncio.TaskGroup() as draining:
            async with asyncio.TaskGroup() as load:
                for name, (method, step, pause_s) in product(self._addresses, self._programs):
                    repeat = partial(self._repeat, name, method, getattr(self, step), pause_s)
                    if method == "receive":
                        # A receive gets 50 messages, or 10 through SQS. That allows five times the rate of the sends.
                        consumers += [draining.create_task(repeat()) for _ in range(5 if name == "sqs" else 1)]
                    elif hasattr(self._clients[name], method):
                        load.create_task(repeat())
                await faults
                self._is_running = False
            print("Draining the queues.", flush=True)
            verdicts = [await self._drain(client, name, drain_seconds_max) for name in self._addresses]
            for consumer in consumers:
                consumer.cancel()
        for key in COUNTERS:
            await self._read_counter(client.cache(), key)
        return verdicts

    def report(self, verdicts: Sequence[Verdict]) -> int:
        """Prints the calls, the verdicts and the findings. Returns the exit status of the run."""
        first = f"{len(self.wrong)} lost writes, overlapping holds, stale reads, stalls or unexpected errors"
        findings = "\n          ".join([first, *self.wrong[:FINDINGS_SHOWN_MAX]])
        verdicts = [*verdicts, Verdict(not self.wrong, findings)]
        print(f"calls: {listed(self.calls.done)}; the slowest took {self.calls.slowest_s:.1f} s")
        print(f"failed calls: {listed(self.calls.failed)}")
        for passed, text in verdicts:
            print(f"{LABELS[passed]:8}{text}")
        return int(any(each.passed is False for each in verdicts))

    async def _drain(self, client: mufakat.Client, name: str, seconds_max: float) -> Verdict:
        """Waits until a queue is empty, and checks that no send was lost or executed twice."""
        messages, queue = self.messages[name], self._clients[name].queue
        until = time.monotonic() + seconds_max
        while True:
            if name == "redis":
                left, enqueued = await Redis.count_entries(self._addresses[name][0])
            else:
                stats = await client.queue(queue).stats()
                left = stats["ready"] + stats["held_up"] + stats["delayed"] + stats["in_flight"]
                enqueued = stats["enqueued_total"]
            if not left or time.monotonic() > until:
                break
            await asyncio.sleep(0.5)
        messages.finish()
        passed = not left and 0 < messages.sent <= enqueued == messages.consumed
        return Verdict(passed, f"{messages.sentence()}, {enqueued:,} enqueued, {left:,} left")

    async def _repeat(self, name: str, method: str, step: Callable[..., Awaitable[None]], pause_s: float) -> None:
        client = self._clients[name](self._addresses[name])
        self._note_progress(name, method)
        try:
            while self._is_running or method == "receive":
                next_s = time.monotonic() + 2 * pause_s * self._random.random()
                await step(client, name)
                await asyncio.sleep(next_s - time.monotonic())
        finally:
            await client.close()

    def _note_progress(self, name: str, method: str) -> None:
        self._progress_s[f"{name} {method}"] = time.monotonic()

    @contextmanager
    def _timed(self, name: str, method: str) -> Iterator[None]:
        began = time.monotonic()
        with self.calls.watch(f"{name} {method}", CALL_SECONDS):
            yield
            self._note_progress(name, method)
        self.durations[name].append(time.monotonic() - began)

    async def lock(self, client: Any, name: str) -> None:
        # New names reveal state that a node keeps for each lock that it has ever seen.
        is_new = self._random.random() < 0.3
        key = f"new-{next(self._numbers)}" if is_new else f"shared-{self._random.randrange(SHARED_LOCKS)}"
        await self._hold(client, name, key, 0.02)

    async def lock_long(self, client: Any, name: str) -> None:
        await self._hold(client, name, "long", LONG_HOLD_SECONDS)

    async def _hold(self, client: Any, name: str, key: str, seconds_max: float) -> None:
        # Redis locks are keys of the cache, so they do not exclude the holders in the lock service.
        key = f"redis-{key}" if name == "redis" else key
        with self.calls.watch(f"{name} lock", LOCK_WAIT_SECONDS + seconds_max + 2 * CALL_SECONDS):
            async with client.lock(key) as hold:
                if hold and hold.safe():
                    self._holds.begin(key, hold.token)
                    self.calls.done[f"{name} hold"] += 1
                    self._note_progress(name, "lock")
                    until = time.monotonic() + self._random.random() * seconds_max
                    while (left_s := until - time.monotonic()) > 0:
                        await asyncio.sleep(min(left_s, 0.05))
                        if hold.safe():
                            self._holds.work(key, hold.token)

    @staticmethod
    def _payload(name: str, number: int) -> str:
        return text_of(number, LARGE_BYTES if number % 2 and name != "redis" else SMALL_BYTES)

    async def send(self, client: Any, name: str) -> None:
        messages, phase_s = self.messages[name], self._phase_s
        planned = min(phase_s, self._period_s - phase_s) * BATCH / SEND_PAUSE_SECONDS
        if self._is_draining or messages.sent - messages.consumed > planned + BACKLOG_SLACK:
            # On a busy host, the consumers fall behind. A backlog that grew in each period would look like a leak.
            self._note_progress(name, "send")
            return
        with self._timed(name, "send"), messages.sending(BATCH) as numbers:
            await client.send([self._payload(name, number) for number in numbers])

    async def send_one(self, client: Any, name: str) -> None:
        with self._timed(name, "send"), self.messages[name].sending() as (number,):
            await client.send_one(self._payload(name, number))

    async def subscribe(self, client: Any, name: str) -> None:
        """A subscription must outlast every fault, so any exception ends the run."""
        await client.subscribe(partial(self._on_message, name))

    async def receive(self, client: Any, name: str) -> None:
        messages = self.messages[name]
        is_idle = messages.consumed >= messages.sent if self._is_draining else self._phase_s < self._period_s / 2
        if self._is_running and is_idle:
            # The backlog grows on purpose, or no message is left.
            self._note_progress(name, "receive")
            return
        with self.calls.watch(f"{name} receive", 1 + 2 * CALL_SECONDS):
            await client.receive(partial(self._on_message, name))

    def _on_message(self, name: str, payload: str) -> None:
        number = int(payload.partition(":")[0])
        self.messages[name].consume(number)
        self._note_progress(name, "receive")
        if payload != self._payload(name, number):
            self.wrong.append(f"message {number} of {name} is damaged")

    async def increment(self, client: Any, name: str) -> None:
        key = self._random.choice(REDIS_COUNTERS if name == "redis" else RETRIED_COUNTERS)
        with self._timed(name, "increment"), self._counters.incrementing(key):
            await client.increment(key)

    async def read_and_increment(self, client: Any, name: str) -> None:
        with self._timed(name, "get"):
            await self._read_counter(client, self._random.choice(RETRIED_COUNTERS))
        await self.increment(client, name)

    async def read(self, client: Any, name: str) -> None:
        with self._timed(name, "get"):
            chance = self._random.random() if self._recent else 1
            if chance < 0.2:
                await self._read_value(client, self._random.choice(self._recent))
            elif chance < 0.3:
                numbers = self._evicted if self._evicted and chance < 0.25 else self._old
                await self._read_old_value(client, self._random.choice(numbers))
            else:
                await self._read_counter(client, self._random.choice(COUNTERS))

    async def _read_counter(self, client: Any, key: str) -> None:
        least = self._counters.least(key)
        self._counters.read(key, int(await client.get(key) or 0), least)

    async def _read_value(self, client: Any, number: int) -> None:
        value = await client.get(f"value-{number}")
        if value != text_of(number, VALUE_BYTES):
            self.wrong.append(f"value-{number} was read as {value!r:.40} shortly after its write")

    async def _read_old_value(self, client: Any, number: int) -> None:
        was_evicted = number in self._evicted
        value = await client.get(f"value-{number}")
        if value is None and number not in islice(reversed(self._old), KEPT_VALUES):
            self.evicted_reads += 1
            if number not in self._evicted:
                self._evicted.append(number)
        elif was_evicted or value != text_of(number, VALUE_BYTES):
            self.wrong.append(f"value-{number} was read as {value!r:.40}" + " after its eviction" * was_evicted)

    async def fill(self, client: Any, name: str) -> None:
        number = next(self._numbers)
        with self._timed(name, "put"):
            await client.put(f"value-{number}", text_of(number, VALUE_BYTES))
            self._recent.append(number)
            self._old.append(number)
