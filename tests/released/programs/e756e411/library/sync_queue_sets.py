"""Uses the new features of the library without asyncio."""

from contextlib import closing

import mufakat.sync
from mufakat.sync import GroupLimits, Hold, Queues
from tests.released.programs.shell import Shell
from tests.released.programs.told import Told

HOUR = 3600


def program(shell: Shell) -> None:
    with mufakat.sync.connect(shell.addresses) as mk:
        serves_several_queues(mk, shell.told)
        limits_customers(mk, shell.told)
        holds(mk, shell.told)


def serves_several_queues(mk: mufakat.sync.Client, told: Told) -> None:
    for name in ("plain:a", "plain:b"):
        mk.queue(name).send_many([1, 2, 3])
    both: Queues = mk.queues(["plain:a", "plain:b"], visibility=HOUR, retry=None)
    messages = both.take_many(2, type=int, wait=30)
    told("Queues.take_many", [[each.queue, each.payload, each.ack()] for each in messages])
    with mk.queues(["plain:b", "plain:a"], strict=True).take(type=int, wait=30) as message:
        told("Queues.take strict", [message.queue, message.payload])
    with closing(mk.queues(prefix="plain:").consume(type=int, concurrency=1)) as arriving, next(arriving) as message:
        told("Queues.consume", [message.queue, message.payload])


def limits_customers(mk: mufakat.sync.Client, told: Told) -> None:
    queue = mk.queue("customers", visibility=HOUR)
    queue.configure(group_concurrency=2)
    queue.configure_group("acme", concurrency=5, per_second=0.0001, burst=3, paused=False)
    for group in ("acme", "other"):
        queue.send_many([group] * 4, group=group)
    told("Queue.take_many under limits", sorted(each.payload for each in queue.take_many(8)))
    told("Queue.exceptions", queue.exceptions() == [GroupLimits("acme", 5, 0.0001, 3)])
    queue.reset_group("acme")
    told("Queue.reset_group", queue.exceptions())


def holds(mk: mufakat.sync.Client, told: Told) -> None:
    queue = mk.queue("held", visibility=HOUR)
    for group in "abc":
        queue.send(1, group=group)
    first, second, third = queue.take_many(3)
    told("Message.nack hold", first.nack(HOUR, hold="group"))
    told("Message.give_back delay", second.give_back(delay=HOUR))
    try:
        with third:
            raise Hold(2 * HOUR, "group")
    except Hold as hold:
        told("Hold", [hold.seconds, hold.scope])
    told("Queue.exceptions with holds", [[each.group, round(each.held_for / HOUR)] for each in queue.exceptions()])
    told("delayed", queue.stats()["delayed"])
