"""Uses the synchronous interface of the Python library."""

from datetime import UTC, datetime, timedelta

import mufakat
import mufakat.sync
from tests.released.programs.shell import Shell
from tests.released.programs.told import Told


def program(shell: Shell) -> None:
    with mufakat.sync.connect(shell.addresses) as mk:
        takes_locks(mk, shell.told)
        uses_queues(mk, shell.told)
        schedules_and_moves(mk, shell.told)
        commits(mk, shell.told)


def takes_locks(mk: mufakat.sync.Client, told: Told) -> None:
    told("Held.release done", mk.lock("plain daily", period="2026-12-20").acquire().release(done=True))
    try:
        mk.lock("plain daily", period="2026-12-20").acquire()
    except mufakat.AlreadyDone as error:
        told("AlreadyDone", error.reason)
    with mk.lock("plain pool", slots=3, take=2) as slots, mk.locks("plain a", "plain b", ttl=30, wait=5) as both:
        told("slots and several locks", [slots.safe(), both.safe()])


def uses_queues(mk: mufakat.sync.Client, told: Told) -> None:
    queue, later = mk.queue("plain"), datetime.now(UTC) + timedelta(hours=1)
    queue.configure(max_deliveries=5)
    delayed = [queue.send(0, at=later), *queue.send_many([0], at=later, group="later", headers={"a": "b"})]
    told("Queue.cancel", list(queue.cancel(*delayed).values()))
    queue.send(1, group="g", dedup_id="d", dedup="window", headers={"trace": "t"})
    message = queue.take(wait=10)
    told("Message.ack then", [message.headers, message.ack(then=[queue.draft(2, headers={"step": "2"})])])
    told("Message.give_back", queue.take(wait=10).give_back())
    told("Message.nack reason", queue.take(wait=10).nack(reason="busy"))
    told("Message.reject reason", queue.take(wait=10).reject(reason="no such address"))
    told("DeadLetter", [[letter.reason, letter.headers] for letter in queue.dead.list()])


def schedules_and_moves(mk: mufakat.sync.Client, told: Told) -> None:
    queue = mk.queue("plain old")
    due = queue.schedule("plain", payload=1, cron="0 8 29 2 *", zone="UTC")
    told("Queue.schedule", [due.month, due.day, [each.name for each in queue.schedules()], queue.unschedule("plain")])
    queue.send_many(range(100))
    told("Queue.move", [queue.cancel_move(queue.move("plain new", per_second=1)), queue.moves()[0].state])


def commits(mk: mufakat.sync.Client, told: Told) -> None:
    cache = mk.cache(prefix="plain:")
    cache.commit({"a": 1}, delete=["b"], if_versions={"a": 0}, ttl=600, tags=["plain"])
    double = cache.cached(key="double:{number}", required=True)(lambda number: 2 * number)
    told("Cache", [cache.get("a"), cache.get_or_set("b", len, required=True), double(4)])
