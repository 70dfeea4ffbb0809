"""Checks with generated histories that events alone wake the waiting consumers, because no timer rechecks a queue."""

import asyncio
from contextlib import nullcontext
from random import Random

from mufakat_server.raft.errors import NoLeader
from mufakat_server.services.base.replicated.envelope import encode_command, fingerprint
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.queue.local.consuming import consume
from mufakat_server.services.queue.replica import store_of
from mufakat_server.services.queue.replicated.inspection import queries
from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    Cancel,
    Configure,
    Dequeue,
    DequeueFromSet,
    Enqueue,
    Nack,
    Pop,
    Purge,
    Redrive,
    Reject,
)
from mufakat_server.services.queue.replicated.model.messages import IN_FLIGHT, READY
from mufakat_server.services.queue.replicated.model.queue_sets import QueueSet
from tests.services.calls import FakeCall
from tests.services.queue.server import queues
from tests.tiers import seeds

QUEUES = ("a", "ab", "b")
SETS = (
    QueueSet.of_prefix("a"),
    QueueSet.of_prefix("b"),
    QueueSet.of_list(("a", "b")),
    QueueSet.of_list(("ab", "b")),
    QueueSet.of_list(("b", "a", "ab"), is_strict=True),
)
ROUNDS = 50
#: A chain of wake-ups needs a few iterations of the event loop for each consumer.
ITERATIONS_MAX = 500


def members_of(command):
    if isinstance(command, DequeueFromSet):
        return command.names or [name for name in QUEUES if name.startswith(command.key)]
    return [command.queue]


class History:
    """Changes the queues as other nodes do, while consumers wait at this node, fail and leave."""

    def __init__(self, served, random):
        self.served, self.node, self.random = served, served.node, random
        #: Task -> its call and its command.
        self.consumers = {}
        self.woken_by_keys = 0
        propose = self.node.propose

        async def sometimes_fail(command, **options):
            if random.random() < 0.15 and not options.get("is_cleanup"):
                raise NoLeader("no leader is known")
            return await propose(command, **options)

        self.node.propose = sometimes_fail

    def waiting(self):
        return [task for task in self.consumers if not task.done()]

    def join(self):
        random = self.random
        queue, kind = random.choice(QUEUES), random.choice([Dequeue, Pop, DequeueFromSet, DequeueFromSet])
        command = kind(*random.choice(SETS), waits=True) if kind is DequeueFromSet else kind(queue, waits=True)
        key = random.choice([None, f"{fingerprint(command).hex()} {len(self.consumers) // 4}"])
        call = FakeCall(key, self.served.host, "queue")
        self.consumers[asyncio.create_task(consume(call, command, 3_600))] = call, command

    def leave(self):
        if waiting := self.waiting():
            task = self.random.choice(waiting)
            if self.random.random() < 0.5:
                task.cancel()
            else:
                self.consumers[task][0].gone = True

    def retry_elsewhere(self):
        """Another attempt of a waiting request takes a message."""
        keyed = [self.consumers[task] for task in self.waiting() if self.consumers[task][0].given_key]
        if keyed:
            call, command = self.random.choice(keyed)
            self.node.apply(encode_command(Enqueue(members_of(command)[0], b"1")))
            self.node.apply(encode_command(command, idempotency_key=call.given_key, fingerprint=fingerprint(command)))
            self.woken_by_keys += call.has_known_key()

    def change(self):
        random, queue = self.random, self.random.choice(QUEUES)
        in_flight = sorted(each for known in store_of(self.node).queues.values() for each in known.in_flight)
        message_id = random.choice(in_flight or [1])
        commands = [
            *[Enqueue(queue, b"1", delay_ms=random.choice([0, 0, 500]), group=random.choice(["", "g"]))] * 4,
            Dequeue(queue),
            Ack(message_id),
            Nack(message_id),
            Reject(message_id),
            Cancel((random.randint(1, store_of(self.node).next_id),)),
            Configure(queue, paused=random.random() < 0.3),
            Configure("a", dead_letter_queue=random.choice(["b", "ab", ""])),
            SetLimits((("in_flight_per_queue_max", random.choice([1, 2, 1_000])),)),
            Redrive(queue),
            Purge(queue, (READY, IN_FLIGHT)),
        ]
        self.node.apply(encode_command(random.choice(commands)))
        if (due_ms := self.node.machine.next_due_ms()) is not None and due_ms <= self.node.log.time_ms:
            self.node.log.advance(0)

    def pass_time(self):
        self.node.log.advance(self.random.choice([1, 1_000, 40_000]))

    def stranded(self):
        """Returns the commands of the connected consumers that wait although a dequeue would have a result."""
        waiting = [self.consumers[task] for task in self.waiting()]
        return [
            command
            for call, command in waiting
            if not call.gone and (self.has_message(command) or call.has_known_key())
        ]

    def has_message(self, command):
        store = store_of(self.node)
        names = [name for name in members_of(command) if queries.deliverable(store, name)]
        if not isinstance(command, DequeueFromSet):
            return bool(names)
        failed = () if command.names else [each.settings.dead_letter_queue for each in store.queues.values()]
        if not command.names:
            # A prefix also skips the dead letters in a queue that no longer receives any.
            live = {
                each.queue for _, each in store.messages.items() if each.state == READY and not each.is_dead_letter
            }
            names = [name for name in names if name in live]
        limit = self.node.machine.limits.in_force["in_flight_per_queue_max"]
        return any(name not in failed and len(store.queues[name].in_flight) < limit for name in names)

    async def settle(self):
        """Lets the consumers run, and returns those that remain stranded."""
        for _ in range(ITERATIONS_MAX):
            if not self.stranded():
                break
            await asyncio.sleep(0)
        return self.stranded()

    async def step(self):
        actions = [self.join] * 4 + [self.change] * 4 + [self.leave, self.retry_elsewhere, self.pass_time]
        with self.node.behind_a_snapshot() if self.random.random() < 0.1 else nullcontext():
            for action in self.random.choices(actions, k=self.random.randint(1, 4)):
                action()
        for _ in range(self.random.randint(0, 6)):
            await asyncio.sleep(0)


@seeds(12, nightly=200)
async def test_no_consumer_waits_for_a_result_that_is_there(seed):
    async with queues() as served:
        history = History(served.upgrade(), Random(seed))
        stranded = []
        for _ in range(ROUNDS):
            for _ in range(3):
                await history.step()
            stranded += await history.settle()
        for task in history.consumers:
            task.cancel()
        results = await asyncio.gather(*history.consumers, return_exceptions=True)

    assert stranded == []
    assert history.woken_by_keys > 0
    assert {type(each) for each in results} <= {dict, NoLeader, asyncio.CancelledError}
    assert (served.wait_lists.waiting, served.wait_lists.listed_names) == (0, 0)
