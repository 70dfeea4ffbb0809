"""Logs of version 0 that reach the limits of one entry, which the small logs in tests/released/data never do.

To get the expected digests, run `python large_logs.py` in a checkout of `fc3f489`. This module must not import
current product code, because it also runs with that release.
"""

import sys
from collections.abc import Callable, Iterator
from hashlib import blake2b
from typing import Any

from msgspec import msgpack

#: Result fields that the digest ignores, because they are text for humans or `fc3f489` lacks them.
IGNORED = ("detail", "replayed", "cycle_length", "more", "limit", "limit_value")
HOUR_MS = 3_600_000


class Version0Replay:
    """Applies entries to a `ReplicatedMachine` of any release, and computes a digest of their effects."""

    def __init__(self, machine: Any, context: Callable[[int, int], Any]) -> None:
        self._machine, self._context = machine, context
        self._index, self._time_ms = 0, 1_000
        self._hash = blake2b(digest_size=8)

    def __call__(self, op: str, *fields: Any, key: str | None = None, after_ms: int = 0) -> dict[str, Any]:
        command = msgpack.encode([op, fields, key, None if key is None else bytes(16)])
        answer = self._machine.apply(self._entry(after_ms), command)
        self._hash.update(msgpack.encode({name: value for name, value in answer.items() if name not in IGNORED}))
        return answer

    def advance(self, after_ms: int) -> None:
        """Applies an entry that only advances the time, and adds the state after it to the digest."""
        self._machine.advance(self._entry(after_ms))
        self.add_state()

    def add_state(self) -> None:
        self._hash.update(b"".join(sorted(self._rows())))

    def digest(self) -> str:
        self.add_state()
        return self._hash.hexdigest()

    def _entry(self, after_ms: int) -> Any:
        self._index += 1
        self._time_ms += after_ms
        return self._context(self._index, self._time_ms)

    def _rows(self) -> Iterator[bytes]:
        """Joins the parts of a split row. The first release splits none."""
        begun = b""
        for item in (item for chunk in self._machine.snapshot() for item in msgpack.decode(chunk)):
            if isinstance(item, list):
                begun += item[0]
            else:
                yield begun + item
                begun = b""


# Locks


def acquire(log: Version0Replay, key: str, owner: str, *, exclusive: bool = True, wait_ms: int = 0) -> None:
    log("acquire", key, owner, exclusive, 1_000, wait_ms, f"{owner} {key}" if wait_ms else "", "node1", "boot1")


def lock_many_holds_and_waiters_expire_at_once(log: Version0Replay) -> None:
    for number in range(2_500):
        acquire(log, f"k{number}", "holder")
        acquire(log, f"k{number}", f"o{number}", wait_ms=500 if number % 2 else HOUR_MS)
    log.advance(1_000)


def lock_full_wait_list_is_granted_at_once(log: Version0Replay) -> None:
    acquire(log, "k", "writer")
    for number in range(10_001):
        acquire(log, "k", f"o{number}", exclusive=False, wait_ms=HOUR_MS)
    log("release", "k", "writer")
    acquire(log, "k", "one reader too many", exclusive=False)
    acquire(log, "k", "writer")


def lock_many_waiters_are_dropped_at_once(log: Version0Replay) -> None:
    acquire(log, "k", "holder")
    for number in range(2_500):
        acquire(log, "k", f"o{number}", wait_ms=HOUR_MS)
    log("drop_waiters", "node1", "boot2")


def lock_many_requests_of_one_owner_wait_separately(log: Version0Replay) -> None:
    acquire(log, "k", "holder")
    for number in range(20):
        log("acquire", "k", "owner", True, 1_000, HOUR_MS, f"w{number}", "node1", "boot1")
    log("cancel_wait", "k", "owner", "w19")
    log.add_state()
    log("release", "k", "holder")
    log("cancel_wait", "k", "owner", "w0")


def lock_stored_responses_expire_at_once(log: Version0Replay) -> None:
    for number in range(200):
        log("release", "k", "nobody", key=f"key {number}")
    log("release", "k", "nobody", key="key 0", after_ms=599_999)
    log("release", "k", "nobody", after_ms=1)
    log.add_state()
    log("release", "k", "nobody", key="key 0")


# Queues


def enqueue(log: Version0Replay, thousands: int, *, delay_ms: int = 0, ttl_ms: int = 0) -> None:
    for _ in range(thousands):
        log("enq_batch", [["q", b"1", 0, delay_ms, ttl_ms]] * 1_000)


def queue_many_delays_end_at_once(log: Version0Replay) -> None:
    enqueue(log, 5, delay_ms=100)
    log.advance(100)
    log("pop", "q", False)


def queue_dequeue_skips_many_expired_messages(log: Version0Replay) -> None:
    enqueue(log, 7, ttl_ms=100)
    enqueue(log, 1)
    log("deq", "q", 1, 0, False, after_ms=100)


def queue_many_dead_letters_are_kept_and_redriven(log: Version0Replay) -> None:
    log("config", "q", 100, 1, None, None, None, None)
    enqueue(log, 3)
    for _ in range(3):
        log("deq", "q", 1_000, 0, False)
    log.advance(100)
    log.advance(1_000 * HOUR_MS)
    log("redrive", "q", 0)


def queue_delivery_is_limited_by_size(log: Version0Replay) -> None:
    for _ in range(5):
        log("enq", "q", b"1" * (1 << 20), 0, 0, 0)
    log("deq", "q", 5, 0, False)


def queue_stored_responses_have_no_size_limit(log: Version0Replay) -> None:
    log("enq", "q", b"1" * (6 << 20), 0, 0, 0)
    for _ in range(2):
        log("pop", "q", False, key="key")


def queue_idle_queues_fill_the_group(log: Version0Replay) -> None:
    for number in range(10_000):
        log("config", f"q{number}", None, None, None, None, None, None)
    log("enq", "one queue too many", b"1", 0, 0, 0, after_ms=100 * HOUR_MS)


# Cache


def put(log: Version0Replay, thousands: int, *, ttl_ms: int | None = None, tags: tuple[str, ...] = ()) -> None:
    for thousand in range(thousands):
        log("mput", [[f"k{thousand} {number}", b"1", ttl_ms, None, tags] for number in range(1_000)], "node1")


def cache_many_lines_expire_at_once(log: Version0Replay) -> None:
    put(log, 3, ttl_ms=100)
    log("delete", "absent", None, None, after_ms=1_000)
    log.add_state()
    log.advance(0)


def cache_many_lines_are_invalidated_at_once(log: Version0Replay) -> None:
    put(log, 3, tags=("t",))
    log("invalidate", "t")
    log.add_state()
    log("delete", "absent", None, None)


def cache_many_tags_are_invalidated_during_a_fill(log: Version0Replay) -> None:
    leases = [log("fill", key, "node1", 60_000, "boot1")["lease"] for key in ("a", "b")]
    for number in range(10_000):
        log("invalidate", f"t{number}")
    log("put", "a", b"1", "node1", None, None, ["other"], leases[0])
    log("invalidate", "one tag too many")
    log("put", "b", b"1", "node1", None, None, ["other"], leases[1])


def cache_one_write_evicts_many_lines(log: Version0Replay) -> None:
    """The large lines fill the 256 MiB exactly, so every small line must go."""
    put(log, 3, tags=("t",))
    value = bytes((1 << 20) - 4)
    for number in range(256):
        log("put", f"{number:03}", value, "node1", None, None, ["u"], None)
    log("mfill", ["k2 999", "k2 0", "k0 0"], "node1")
    for number in range(256):
        log("delete", f"{number:03}", None, None)


#: The logs by name. The first word of a name is the group.
LOGS: dict[str, Callable[[Version0Replay], None]] = {
    name: function for name, function in globals().items() if name.startswith(("lock_", "queue_", "cache_"))
}


def digest_of(name: str, make_machine: Callable[[str], Any], context: Callable[[int, int], Any]) -> str:
    log = Version0Replay(make_machine(name.partition("_")[0]), context)
    LOGS[name](log)
    return log.digest()


def main() -> None:
    from importlib import import_module

    def make_machine(group: str) -> Any:
        inner = getattr(import_module(f"services.{group}.machine"), f"{group.title()}Machine")
        return import_module("services.envelope").ReplicatedMachine(inner)

    for name in LOGS:
        print(f'    "{name}": "{digest_of(name, make_machine, import_module("raft.state_machine").ApplyContext)}",')


if __name__ == "__main__":
    sys.path.insert(0, ".")
    main()
