"""Uses typed queues, the outcomes of jobs, middleware and generated keys without asyncio."""

import threading

import mufakat.sync
from mufakat.sync import Reject, Snooze
from tests.released.programs.shell import Shell
from tests.released.programs.told import Told

from .jobs import HOUR, Notes, Order


def program(shell: Shell) -> None:
    shell.told("__version__", isinstance(mufakat.__version__, str))
    notes = Notes()
    with mufakat.sync.connect(shell.addresses, middleware=[notes]) as mk:
        works(mk, shell.told)
        shell.told("Middleware", {"sends": notes.sends, "jobs": notes.jobs})
        serves_one_group(mk, shell.told)
        caches(mk, shell.told)


def works(mk: mufakat.sync.Client, told: Told) -> None:
    queue, stop = mk.queue("sync charges", type=Order), threading.Event()

    @queue.worker(concurrency=1, timeout=HOUR)
    def charge(order: Order) -> None:
        if order.number == 1:
            raise Snooze(HOUR)
        if order.number == 2:
            raise Reject("no such account")
        stop.set()

    told("Client.send_all", len(mk.send_all([queue.draft(Order(number)) for number in (1, 2, 3)], key="charges")))
    told("Client.run stop", mk.run(stop=stop, drain=60))
    stats = queue.stats()
    told("the outcomes", {name: stats[name] for name in ("delayed", "dead", "acknowledged_total")})


def serves_one_group(mk: mufakat.sync.Client, told: Told) -> None:
    queue = mk.queue("sync imports", visibility=HOUR)
    for group, count in (("acme", 3), ("beta", 2)):
        queue.send_many([group] * count, group=group)
    messages = queue.take_many(2)
    told("Message", sorted([each.group, each.is_last_attempt, each.sent_at is not None] for each in messages))
    told("Queue.ack_many", queue.ack_many(messages))
    told("Queue.largest_groups", [[each["group"], each["ready"]] for each in queue.largest_groups(5)])
    told("Queue.purge group as_of", queue.purge(group="acme", as_of=queue.stats()["mark"]))
    told("Queue.stats group", queue.stats(group="beta")["ready"])


def caches(mk: mufakat.sync.Client, told: Told) -> None:
    cache, misses = mk.cache(prefix="sync values:"), []

    @cache.cached(ignore=["misses"], required=True)
    def report(year: int) -> tuple[int, str]:
        misses.append(year)
        return year, "sales"

    told("Cache.cached", [[repr(report(2026)) for _ in range(2)], misses])
    cache.put("logo", b"\xff", evictable=True)
    told("Cache.get of bytes", repr(cache.get("logo")))
