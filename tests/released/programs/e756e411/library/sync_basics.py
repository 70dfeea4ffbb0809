"""Uses the synchronous interface of the Python library."""

import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import mufakat
import mufakat.sync
from tests.released.programs.shell import Shell
from tests.released.programs.told import Told


@dataclass
class Mail:
    to: str


def program(shell: Shell) -> None:
    addresses, told = shell.addresses, shell.told
    with mufakat.sync.connect(addresses, token=None, timeout=5, name="program", ca=None) as mk:
        told("Client.name", mk.name)
        takes_locks(mk, told)
        sends(mk, told)
        takes(mk, told)
        keeps_values(mk, told)
        watches(mk, told)
    works(addresses, told)


def error_of(call: Callable[[], Any]) -> list[Any]:
    """Returns the class name and the reason of the call's exception, or `["returned", result]`."""
    try:
        return ["returned", call()]
    except mufakat.MufakatError as error:
        return [type(error).__name__, error.reason]


def takes_locks(mk: mufakat.sync.Client, told: Told) -> None:
    lock = mk.lock("plain", ttl=30, wait=5, shared=False)
    with lock as held:
        held.ensure_held()
        told("Held", [held.key, held.token > 0, held.owner.startswith("program"), held.lost, held.safe()])
        told("Held.expires_in", 25 < held.expires_in < 30)
        told("Held.sleep_or_lost", held.sleep_or_lost(0.01))
        told("Deadlock", error_of(mk.lock("plain").acquire))
    told("Lock.key", lock.key)
    held = lock.acquire()
    held.release()
    told("Held.release", error_of(held.ensure_held))
    with mk.lock("plain scheduler", ttl=3).lead() as me:
        told("Leadership", me.safe())

    def loses_it() -> None:
        with mk.lock("plain lost", ttl=0.6) as held:
            mk.ask("lock.force_release", {"key": "plain lost"}, changes=True, wait=0, key=None)
            told("sleep_or_lost", held.sleep_or_lost(30))

    told("LockLost", error_of(loses_it))


def sends(mk: mufakat.sync.Client, told: Told) -> None:
    queue = mk.queue("plain sent", visibility=20)
    told("Queue.name", queue.name)
    options = {"key": "plain 4711", "delay": 0, "priority": 3, "ttl": 60}
    told("Queue.send", queue.send({"item": "cup"}, **options) == queue.send({"item": "cup"}, **options))
    told("Queue.send_many", len(queue.send_many([1, [2], None], delay=1000, priority=0, ttl=2000)))
    told("Queue.stats", queue.stats())


def takes(mk: mufakat.sync.Client, told: Told) -> None:
    queue = mk.queue("plain taken")
    told("Queue.take nothing", queue.take(wait=0.01))
    queue.send_many([Mail("arya"), Mail("budi"), 3, 4])
    with queue.take(type=Mail, wait=5) as message:
        told("Message", [message.payload.to, message.delivery, message.queue, message.has_ended, message.lost])
    message = queue.take()
    message.extend(60)
    told("Message.nack", message.nack(delay=0))
    message = queue.take()
    told("Message.ack", [message.delivery, message.ack()])
    many = queue.take_many(2, type=int, wait=1)
    told("Queue.take_many", [message.payload for message in many])
    told("Message.reject", [message.reject() for message in many])
    letters = queue.dead.list(2, after="", contains="")
    told("DeadLetters.list", [[each.payload, each.deliveries] for each in letters])
    told("DeadLetters.redrive", [queue.dead.redrive(ids=[letters[0].id]), queue.dead.redrive()])
    seen = []
    for message in queue.consume(type=int, concurrency=2):
        with message:
            seen.append(message.payload)
        if len(seen) == 2:
            break
    told("Queue.consume", seen)


def keeps_values(mk: mufakat.sync.Client, told: Told) -> None:
    users = mk.cache(prefix="plain:")
    version = users.put("7", {"name": "Arya"}, ttl=60, tags=["plain"], if_version=0)
    told("VersionMismatch", error_of(lambda: users.put("7", 1, if_version=0)))
    told("Cache.get", [users.get("7"), users.get("7", type=dict[str, str]), users.get("none")])
    users.put_many({"8": 8, "9": None}, ttl=60, tags=["plain"])
    told("Cache.get_many", users.get_many(["7", "8", "9", "none"]))
    told("Cache.incr", [users.incr("n"), users.incr("n", 5, ttl=60)])
    told("Cache.delete", [users.delete("7", if_version=version), users.delete("7")])
    users.delete_many(["8", "none"])
    loaded = []

    def load(key: str) -> Mail:
        loaded.append(key)
        return Mail(key)

    for _ in range(2):
        told("Cache.get_or_set", users.get_or_set("a", load, ttl=60, tags=["plain"], type=Mail, lease=10).to)

    @users.cached(key="{number}", ttl=60, tags=["plain"], type=int, lease=10)
    def double(number: int) -> int:
        loaded.append(number)
        return 2 * number

    told("Cache.cached", [double(4), double(4), double.__name__, loaded])
    told("Cache.invalidate", users.invalidate("plain"))


def watches(mk: mufakat.sync.Client, told: Told) -> None:
    cache = mk.cache(prefix="plain seen:")
    changes = []
    for change in cache.watch():
        changes.append(change)
        if len(changes) == 1:
            cache.put("a", 1)
            cache.delete("a")
        if len(changes) == 3:
            break
    told("Cache.watch", [[change.cause, change.key, change.version > 0] for change in changes])
    told("Cache.watch since", next(iter(cache.watch("a", since=changes[1].position))).cause)


def works(addresses: list[str], told: Told) -> None:
    mk = mufakat.sync.Client(addresses, token=None, timeout=5, name="worker", ca=None)
    done = threading.Event()

    @mk.queue("plain letters").worker(type=Mail, retry=mufakat.Backoff(first=0.01), concurrency=2)
    def deliver(letter: Mail) -> str:
        if letter.to == "budi":
            done.set()
        return letter.to

    @mk.queue("plain numbers").worker
    def add(number: int) -> None: ...

    ended: list[list[Any]] = []
    running = threading.Thread(target=lambda: ended.append(error_of(mk.run)))
    running.start()
    mk.queue("plain letters").send(Mail("budi"))
    told("Client.run", [deliver(Mail("arya")), done.wait(10)])
    told("Client.begin", mk.begin(lambda client: client.queue("plain letters").stats()).result()["queue"])
    mk.close()
    running.join()
    told("Client.run after Client.close", ended)
