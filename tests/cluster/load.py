"""Clients that write while nodes fail, and record which writes were acknowledged."""

import http.client
import itertools
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from tests.cluster.tools import ask, call

#: Maximum number of keys in one `/cache/mget` request, and of messages in one `/queue/peek` response.
LINES_MAX, MESSAGES_MAX = 1_000, 100


@dataclass(slots=True)
class Acknowledged:
    """The writes that the cluster acknowledged. Several threads add to this object."""

    #: The written value of each cache key.
    lines: dict[str, int] = field(default_factory=dict)
    #: The values of the enqueued messages.
    messages: set[str] = field(default_factory=set)
    #: The monotonic time of each acknowledgement.
    times: list[float] = field(default_factory=list)


def write_once(port: int, name: str, number: int, done: Acknowledged) -> bool:
    """Writes one cache line and enqueues one message through one node. Returns True if both were acknowledged.

    Any response other than `ok` counts as an unknown outcome, and the write is not recorded.
    """
    key = f"{name}-{number}"
    if not _is_done(port, "/cache/put", {"key": key, "val": number}):
        return False
    done.lines[key] = number
    if not _is_done(port, "/queue/enq", {"queue": "load", "value": key}):
        return False
    done.messages.add(key)
    done.times.append(time.monotonic())
    return True


def _is_done(port: int, path: str, body: dict[str, object]) -> bool:
    try:
        status, answer = call(port, path, body, timeout_seconds=3)
    except (OSError, http.client.HTTPException):
        return False
    return status == 200 and answer["ok"] is True


@contextmanager
def writers(ports: list[int], *, count: int = 4) -> Iterator[Acknowledged]:
    """Runs `count` writer threads until the block ends. Each thread sends to the nodes in round-robin order."""
    done, stop = Acknowledged(), threading.Event()

    def write(client: int) -> None:
        for number in itertools.count():
            if stop.is_set():
                return
            if not write_once(ports[(client + number) % len(ports)], f"client{client}", number, done):
                # A stopped node refuses connections immediately. The pause avoids a busy loop.
                stop.wait(0.02)

    threads = [threading.Thread(target=write, args=(client,), daemon=True) for client in range(count)]
    for thread in threads:
        thread.start()
    try:
        yield done
    finally:
        stop.set()
        for thread in threads:
            thread.join(timeout=10)
        assert not any(thread.is_alive() for thread in threads), "a client hangs"


def missing_lines(port: int, done: Acknowledged) -> list[str]:
    """Returns the acknowledged cache keys for which the node does not return the written value."""
    lines, missing = dict(done.lines), []
    for begin in range(0, len(lines), LINES_MAX):
        keys = [*lines][begin : begin + LINES_MAX]
        items = ask(port, "/cache/mget", {"keys": keys})[1]["items"]
        missing += [item["key"] for item in items if item["val"] != lines[item["key"]]]
    return missing


def missing_messages(port: int, done: Acknowledged) -> set[str]:
    """Returns the acknowledged messages that the node does not list as ready."""
    missing, after = set(done.messages), ""
    while True:
        told = ask(port, f"/queue/peek?queue=load&limit={MESSAGES_MAX}&after={after}")[1]
        missing -= {message["payload"]["value"] for message in told["messages"]}
        after = told["next"]
        if not after:
            return missing
