"""Clients that write while nodes fail, and a check that no acknowledged write is lost.

Every write has a unique key and an `Idempotency-Key`, and is retried a limited number of times. The ledger records
the acknowledged writes. The outcome of all other writes is unknown.
"""

import contextlib
import http.client
import itertools
import json
import threading
import time
from collections.abc import Iterator, Sequence
from secrets import token_hex
from typing import Any

from tests.cluster.tools import call, wait_until

#: The kinds of writes, named after the group that stores them.
KINDS = ("cache", "queue", "lock")
#: The shortest pause before a retry. A stopped node refuses connections at once, which would cause a busy loop.
AGAIN_SECONDS_MIN = 0.02
TRIES_MAX = 12
TRY_SECONDS_MAX = 3.0
#: Statuses of temporary errors. Any other failed response is added to `Clients.surprises`.
PASSING_STATUSES = frozenset({429, 503, 504})
#: Limited to the number of messages that one peek returns.
MESSAGES_PER_QUEUE = 100
ROWS_PER_PAGE = 1_000
#: Time limit for retrying a read during elections.
LOOK_SECONDS_MAX = 30.0

Ledger = dict[str, set[str]]


class Clients:
    """Runs one writer thread for each kind of write. The threads use the nodes in round-robin order."""

    def __init__(self, ports: Sequence[int], *, pause_seconds: float = 0.0) -> None:
        self.ports = list(ports)
        self._pause_seconds = pause_seconds
        #: The prefix of all keys. It keeps the writes of an earlier test on the same cluster from hiding a loss.
        self._name = token_hex(4)
        #: Descriptions of unexpected responses.
        self.surprises: list[str] = []
        self.unknown = 0
        self._acknowledged: Ledger = {kind: set() for kind in KINDS}
        self._lock = threading.Lock()
        self._may_write, self._stop = threading.Event(), threading.Event()
        self._idle = {kind: threading.Event() for kind in KINDS}
        self._threads = [threading.Thread(target=self._write, args=(kind,), daemon=True) for kind in KINDS]

    def __enter__(self) -> Clients:
        self._may_write.set()
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join(timeout=30)
        assert not any(thread.is_alive() for thread in self._threads), "a client hangs"

    def wait_for(self, count: int) -> None:
        """Waits until every group has acknowledged `count` more writes."""
        before = self.acknowledged()
        wait_until(lambda: all(len(keys - before[kind]) >= count for kind, keys in self.acknowledged().items()))

    def missing(self, port: int) -> list[str]:
        """Returns the acknowledged writes that the node does not have."""
        ledger = self.acknowledged()
        lost = _missing_lines(port, ledger["cache"]) + _missing_locks(port, ledger["lock"])
        return lost + _missing_messages(port, ledger["queue"])

    @contextlib.contextmanager
    def quiet(self) -> Iterator[None]:
        """Pauses all writers during the block. Writes that are not yet acknowledged are abandoned."""
        self._may_write.clear()
        for idle in self._idle.values():
            assert idle.wait(timeout=30), "a client hangs"
        try:
            yield
        finally:
            self._may_write.set()

    def acknowledged(self) -> Ledger:
        with self._lock:
            return {kind: set(keys) for kind, keys in self._acknowledged.items()}

    def reset_ledger(self, ledger: Ledger) -> None:
        """Replaces the ledger, so that later writes are no longer expected to exist. Call it inside `quiet`."""
        with self._lock:
            self._acknowledged = {kind: set(keys) for kind, keys in ledger.items()}

    def _write(self, kind: str) -> None:
        for number in itertools.count():
            while not self._may_write.is_set() and not self._stop.is_set():
                self._idle[kind].set()
                self._may_write.wait(0.1)
            if self._stop.is_set():
                return
            self._idle[kind].clear()
            self._write_one(kind, number)
            self._stop.wait(self._pause_seconds)

    def _write_one(self, kind: str, number: int) -> None:
        path, body, key = _request(kind, self._name, number)
        headers = {"Idempotency-Key": f"{kind}-{self._name}-{number}"}
        for attempt in range(TRIES_MAX):
            if self._stop.is_set() or not self._may_write.is_set():
                break
            port = self.ports[(number + attempt) % len(self.ports)]
            try:
                status, answer = call(port, path, body, headers=headers, timeout_seconds=TRY_SECONDS_MAX)
            except OSError, http.client.HTTPException, json.JSONDecodeError:
                status = 503
            if status == 200 and answer["ok"] is True:
                with self._lock:
                    self._acknowledged[kind].add(key)
                return
            if status not in PASSING_STATUSES:
                self.surprises.append(f"{path} of {key} on port {port}: {status} {answer}")
            self._stop.wait(max(self._pause_seconds, AGAIN_SECONDS_MIN))
        self.unknown += 1


def _request(kind: str, name: str, number: int) -> tuple[str, dict[str, Any], str]:
    """Returns the path, the body and the ledger key of a write."""
    key = f"load-{name}-{number}"
    if kind == "cache":
        return "/cache/put", {"key": key, "val": key}, key
    if kind == "lock":
        return "/lock/acquire", {"key": key, "client_id": "load"}, key
    queue = f"load-{name}-{number // MESSAGES_PER_QUEUE}"
    return "/queue/enq", {"queue": queue, "value": number}, f"{queue}/{number}"


def _missing_lines(port: int, keys: set[str]) -> list[str]:
    lost = []
    ordered = sorted(keys)
    for begin in range(0, len(ordered), ROWS_PER_PAGE):
        some = ordered[begin : begin + ROWS_PER_PAGE]
        for item in look(port, "/cache/mget", {"keys": some})["items"]:
            if item["val"] != item["key"]:
                lost.append(f"{item['key']} (the cache has {item['val']!r})")
    return lost


def _missing_locks(port: int, keys: set[str]) -> list[str]:
    found, after = set(), ""
    while True:
        page = look(port, f"/lock/list?limit={ROWS_PER_PAGE}&prefix=load-&after={after}")
        found |= {row["key"] for row in page["locks"]}
        after = page["next"]
        if not after:
            return sorted(keys - found)


def _missing_messages(port: int, keys: set[str]) -> list[str]:
    found = set()
    for queue in sorted({key.partition("/")[0] for key in keys}):
        path = f"/queue/peek?queue={queue}&state=ready&limit={MESSAGES_PER_QUEUE}"
        found |= {f"{queue}/{message['payload']['value']}" for message in look(port, path)["messages"]}
    return sorted(keys - found)


def look(port: int, path: str, body: Any = None) -> Any:
    """Sends a read-only request, retries until it succeeds, and returns the response."""
    until = time.monotonic() + LOOK_SECONDS_MAX
    while True:
        try:
            status, answer = call(port, path, body, timeout_seconds=TRY_SECONDS_MAX)
        except (OSError, http.client.HTTPException) as error:
            status, answer = 0, repr(error)
        if status == 200:
            return answer
        assert time.monotonic() < until, f"{path} on port {port}: {status} {answer}"
        time.sleep(0.1)
