"""A small application with a lock, a cached function and a worker. It records its work in the current folder."""

import os
import threading
import time
from dataclasses import dataclass
from pathlib import Path

import mufakat.sync

mk = mufakat.sync.connect(os.environ["SHOP_NODES"], timeout=30)
stock, parcels = mk.lock("stock", wait=60), mk.queue("parcels", visibility=3)
#: Connects at import, so that a server that forks afterwards inherits an open connection.
mk.cache().get("started")
_working: dict[int, object] = {}


@dataclass
class Price:
    cents: int


def record(name: str, line: object) -> None:
    with Path(name).open("a") as file:
        file.write(f"{line}\n")


@mk.cache().cached(key="price:{item}")
def price(item: int) -> Price:
    record("priced", item)
    time.sleep(0.05)
    return Price(100 + item)


@parcels.worker()
def ship(number: int) -> None:
    record("shipped", number)


def start_worker() -> None:
    thread = threading.Thread(target=mk.run, daemon=True)
    if _working.setdefault(os.getpid(), thread) is thread:
        thread.start()


def sell(number: int) -> None:
    """Needs the lock `stock`. Without it, the lines of two orders would interleave."""
    record("sold", f"begin {number}")
    time.sleep(0.005)
    record("sold", f"end {number}")


def finish(number: int) -> int:
    start_worker()
    parcels.send(number)
    return price(number % 3).cents


def order(number: int) -> int:
    with stock:
        sell(number)
    return finish(number)
