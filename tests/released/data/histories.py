"""Generates seeded logs of client commands and records the results that a release computes for them.

Run `python histories.py FOLDER RELEASE` in a checkout of that release. It writes one file for each service:

    [release, [[time_ms, command or nil], ...], [digest, ...]]      (msgpack, compressed)

Later commands depend on earlier results. For example, delivered messages are acknowledged. A digest is taken every
`ENTRIES_PER_DIGEST` entries. It is cumulative, and covers the results and the exact bytes of the snapshot rows.
"""

import sys
import zlib
from hashlib import blake2b
from pathlib import Path
from random import Random
from typing import Any

import msgspec

ENTRIES_PER_DIGEST = 20
#: The number of entries in one file.
ENTRIES = 1_000
#: Result fields that the digest ignores, because they are text for humans or specific to one attempt.
FOR_PEOPLE = ("detail", "replayed", "waiter", "cycle_length", "more")

Answer = dict[str, Any]


def pack(value: Any) -> bytes:
    return msgspec.msgpack.encode(value)


class Requests:
    """Generates the client commands of one service, each in the form `[op, [field, ...]]`."""

    def __init__(self, random: Random) -> None:
        self.random = random

    def chance(self, one_in: int) -> bool:
        return self.random.randrange(one_in) == 0

    def next(self) -> list[Any]:
        """Returns a random command."""
        raise NotImplementedError

    def may_have_key(self, command: list[Any]) -> bool:
        """Returns True if the command may get a new `Idempotency-Key`."""
        return True

    def on_answer(self, command: list[Any], answer: Answer) -> None:
        """Remembers values from a result for use in later commands."""


class LockRequests(Requests):
    """Uses few keys and owners, so that requests must wait. Some requests are repeated."""

    def __init__(self, random: Random) -> None:
        super().__init__(random)
        self._waiters: list[tuple[str, str, str]] = []
        self._count = 0

    def next(self) -> list[Any]:
        random = self.random
        key, owner, node = f"k{random.randrange(4)}", f"o{random.randrange(6)}", f"node{random.randrange(3)}"
        kind = random.randrange(20)
        if kind < 11:
            ttl_ms = random.choice([None, 500, 3_000, 20_000])
            wait_ms = random.choice([0, 0, 200, 2_000, 60_000])
            self._count += 1
            waiter = f"w{self._count}" if wait_ms else ""
            if self._waiters and self.chance(12):
                key, owner, waiter = random.choice(self._waiters)
            if wait_ms:
                self._waiters = [*self._waiters[-9:], (key, owner, waiter)]
            boot = f"boot{self._count // 99}"
            return ["acquire", [key, owner, self.chance(2), ttl_ms, wait_ms, waiter, node, boot]]
        if kind < 15:
            return ["release", [key, owner]]
        if kind < 17:
            return ["renew", [key, owner, random.choice([100, 5_000])]]
        if kind < 18:
            return ["force_release", [key, owner if self.chance(2) else None]]
        if kind < 19 and self._waiters:
            return ["cancel_wait", list(random.choice(self._waiters))]
        return ["drop_waiters", [node, f"boot{self._count // 99}"]] if self.chance(5) else ["release", [key, owner]]

    def may_have_key(self, command: list[Any]) -> bool:
        """A waiting request has only one idempotency key, so a repeated waiter id gets no new key."""
        return command[0] != "acquire" or command[1][5] in ("", f"w{self._count}")


class QueueRequests(Requests):
    """Uses a few nearly full queues, with dead letters, delays and TTLs."""

    def __init__(self, random: Random) -> None:
        super().__init__(random)
        #: `(msg_id, receipt)` of recent deliveries. Some are already acknowledged.
        self._delivered: list[tuple[int, str]] = []

    def _queue(self) -> str:
        return f"q{self.random.choice([0, 0, 0, 1, 1, 2, 3])}"

    def _message(self) -> list[Any]:
        random = self.random
        delay_ms, ttl_ms = random.choice([0, 0, 0, 0, 700, 9_000]), random.choice([0, 0, 0, 400, 15_000])
        payload = b'"%d"' % 10 ** random.randrange(25)
        return [self._queue(), payload, random.choice([0, 0, 0, 9]), delay_ms, ttl_ms]

    def _delivery(self) -> list[Any]:
        message_id, receipt = self.random.choice(self._delivered or [(1, "1")])
        return [message_id, None if self.chance(4) else receipt]

    def next(self) -> list[Any]:
        random = self.random
        kind = random.randrange(40)
        if kind < 14:
            return ["enq", self._message()]
        if kind < 16:
            return ["enq_batch", [[self._message() for _ in range(random.randrange(1, 6))]]]
        if kind < 24:
            return ["deq", [self._queue(), random.choice([1, 1, 2, 5]), random.choice([0, 0, 900]), self.chance(3)]]
        if kind < 26:
            return ["pop", [self._queue(), self.chance(3)]]
        if kind < 30:
            return ["ack", self._delivery()]
        if kind < 31:
            return ["ack_batch", [[self._delivery() for _ in range(3)]]]
        if kind < 34:
            return ["nack", [*self._delivery(), random.choice([0, 0, 600]), self.chance(3)]]
        if kind < 35:
            return ["extend", [*self._delivery(), random.choice([0, 4_000])]]
        if kind < 37:
            return ["reject", self._delivery()]
        if kind < 38:
            return ["redrive", [self._queue(), 0]]
        return ["config", [self._queue(), *self._settings()]]

    def _settings(self) -> list[Any]:
        random = self.random
        return [
            random.choice([None, 800, 30_000]),
            random.choice([None, 0, 1, 3]),
            random.choice([None, 3, 25, 10_000]),
            random.choice([None, 60, 400, 1 << 30]),
            random.choice([None, 0, 0, 5_000]),
            random.choice([None, None, False, False, True]),
        ]

    def on_answer(self, command: list[Any], answer: Answer) -> None:
        new = [(int(each["msg_id"]), each["receipt"]) for each in answer.get("messages", ())]
        self._delivered = [*self._delivered, *new][-12:]


class CacheRequests(Requests):
    """Uses few keys, with tags, counters, conditional writes and fill leases."""

    def __init__(self, random: Random) -> None:
        super().__init__(random)
        self._versions = [0]
        self._leases: list[tuple[str, int]] = [("k0", 1)]

    def _tags(self) -> list[str]:
        return [f"t{number}" for number in range(4) if self.chance(4)]

    def next(self) -> list[Any]:
        random = self.random
        key, node = f"k{random.randrange(12)}", f"node{random.randrange(3)}"
        ttl_ms = random.choice([None, None, 600, 8_000])
        version = random.choice([None, None, None, random.choice(self._versions)])
        kind = random.randrange(20)
        if kind < 6:
            lease = None
            if self.chance(3):
                key, lease = random.choice(self._leases)
            value = random.choice([b"1", b'"%d"' % 10 ** random.randrange(25)])
            return ["put", [key, value, node, ttl_ms, version, self._tags(), lease]]
        if kind < 8:
            keys = sorted({f"k{random.randrange(12)}" for _ in range(3)})
            items = [[each, b"[]", ttl_ms, version, *([self._tags()] if self.chance(2) else [])] for each in keys]
            return ["mput", [items, node]]
        if kind < 13:
            return ["fill", [key, node, random.choice([0, 2_000]), f"{node}-boot"]]
        if kind < 14:
            return ["mfill", [[f"k{random.randrange(12)}" for _ in range(3)], node]]
        if kind < 16:
            return ["delete", [key, version, random.choice(self._leases)[1] if self.chance(4) else None]]
        if kind < 18:
            return ["incr", [key, random.randrange(-3, 9), node, ttl_ms]]
        return ["invalidate", [f"t{random.randrange(4)}"]]

    def on_answer(self, command: list[Any], answer: Answer) -> None:
        if "version" in answer:
            self._versions = [*self._versions[-5:], answer["version"]]
        if "lease" in answer:
            self._leases = [*self._leases[-5:], (command[1][0], answer["lease"])]


REQUESTS = {"lock": LockRequests, "queue": QueueRequests, "cache": CacheRequests}


def entries(group: str, seed: int, count: int) -> Any:
    """Yields `(time_ms, command or None)`. The caller must `send` the result of each entry back."""
    random = Random(f"{group} {seed}")
    requests = REQUESTS[group](random)
    time_ms = 1_000
    keyed: list[tuple[str, list[Any]]] = []
    for number in range(count):
        time_ms += random.choice([0, 0, 1, 30, 30, 400, 400, 3_000, 700_000 if number % 97 == 96 else 90])
        if random.randrange(9) == 0:
            yield time_ms, None
            continue
        command, key = requests.next(), None
        if random.randrange(3) == 0 and requests.may_have_key(command):
            key = f"key {number}"
            if keyed and random.randrange(3) == 0:
                key, command = random.choice(keyed[-6:])
            keyed.append((key, command))
        fingerprint = blake2b(pack(command[:1] if random.randrange(40) == 0 else command), digest_size=16).digest()
        answer = yield time_ms, pack([*command, key, None if key is None else fingerprint])
        requests.on_answer(command, answer)


class Judged:
    """Applies a log to a state machine and computes the digests described in the module docstring.

    Args:
        machine: a state machine of any release, with `apply`, `advance` and `snapshot`.
        context: a function that builds the apply context from an index and a time.
        group: the name of the group. For the cache, the order of snapshot rows is ignored, because each cache line
            stores when it was last used.
    """

    def __init__(self, machine: Any, context: Any, group: str) -> None:
        self.machine = machine
        self._any_order = group == "cache"
        self._context = context
        self._index = 0
        self._hash = blake2b(digest_size=8)
        self.digests: list[bytes] = []

    def carry_out(self, time_ms: int, command: bytes | None) -> Answer:
        self._index += 1
        context = self._context(self._index, time_ms)
        answer = self.machine.advance(context) if command is None else self.machine.apply(context, command)
        shown = {name: value for name, value in (answer or {}).items() if name not in FOR_PEOPLE}
        self._hash.update(pack(shown))
        if self._index % ENTRIES_PER_DIGEST == 0:
            rows = [row for chunk in self.machine.snapshot() for row in msgspec.msgpack.decode(chunk)]
            if self._any_order:
                rows.sort()
            for row in rows:
                self._hash.update(row)
            self.digests.append(self._hash.digest())
        return answer or {}


def record(group: str, seed: int, count: int, machine: Any, context: Any) -> tuple[list[Any], list[bytes]]:
    """Generates a log against the state machine, and returns the log and its digests."""
    judged = Judged(machine, context, group)
    log, made = [], entries(group, seed, count)
    entry = next(made, None)
    while entry is not None:
        log.append(list(entry))
        answer = judged.carry_out(*entry)
        try:
            entry = made.send(answer)
        except StopIteration:
            entry = None
    return log, judged.digests


def read(path: Path) -> tuple[str, list[Any], list[bytes]]:
    """Returns the release, the log and the digests from a file that `main` wrote."""
    release, log, digests = msgspec.msgpack.decode(zlib.decompress(path.read_bytes()))
    return release, log, digests


def main(folder: Path, release: str) -> None:
    from raft.state_machine import ApplyContext

    for group in REQUESTS:
        path = folder / f"{release}-{group}.history"
        if path.exists():
            print(f"{path} is there and stays as it is")
            continue
        log, digests = record(group, 1, ENTRIES, machine_of_release(group), ApplyContext)
        path.write_bytes(zlib.compress(pack([release, log, digests]), 9))
        print(f"{path}: {path.stat().st_size} bytes")


def machine_of_release(group: str) -> Any:
    """Returns the group's state machine from the checkout in the current directory."""
    from importlib import import_module

    try:
        wrapper = import_module("services.replicated.machine").ReplicatedMachine
        return wrapper(import_module("services.catalogue").SERVICES[group].machine)
    except ModuleNotFoundError:
        wrapper = import_module("services.envelope").ReplicatedMachine
        return wrapper(getattr(import_module(f"services.{group}.machine"), f"{group.title()}Machine"))


if __name__ == "__main__":
    sys.path.insert(0, ".")
    main(Path(sys.argv[1]), sys.argv[2])
