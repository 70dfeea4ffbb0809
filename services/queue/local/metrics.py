"""What a scrape is told of the queues: some of them one by one, and all others together as `other`.

The rule of the file: clients choose the names of queues, so they must not choose the number of series. A scrape that
names queues gets those one by one; else the oldest queues have labels, each as long as it exists.
"""

from collections.abc import Collection, Iterable, Iterator
from itertools import islice

from mufakat_server.common.metrics import Found, Metrics
from mufakat_server.services.api.call import Call
from mufakat_server.services.queue.local.waiting import WaitingRoom
from mufakat_server.services.queue.replicated import queries
from mufakat_server.services.queue.replicated.store import QueueStore

#: So many queues have a label of their own where a scrape names none.
QUEUE_LABELS_MAX = 100
#: The label of the others, whose numbers are added up. A queue of this name is one of them.
OTHER_QUEUES = "other"
#: So many queues have a count of their own deliveries: the first that this node delivers from, or is asked for.
QUEUES_COUNTED_MAX = 1_000


class Deliveries:
    """Messages that this node handed to consumers, since it started.

    No count ever falls, nor does what is left as `other` for those who always name the same queues: a message is
    counted for its queue or it is not, and stays so when the queue is deleted.
    """

    def __init__(self) -> None:
        self._total = 0
        self._by_queue: dict[str, int] = {}

    def add(self, queue: str, count: int) -> None:
        self._total += count
        if queue in self._by_queue:
            self._by_queue[queue] += count
        elif len(self._by_queue) < QUEUES_COUNTED_MAX and queue != OTHER_QUEUES:
            self._by_queue[queue] = count

    def rows(self, named: Collection[str]) -> Iterator[tuple[str, int]]:
        """The count of each of the named queues, or else of the first ones, and that of all others."""
        for queue in named:
            self.add(queue, 0)
        left = self._total
        for queue in named or islice(self._by_queue, QUEUE_LABELS_MAX):
            if queue in self._by_queue:
                yield queue, self._by_queue[queue]
                left -= self._by_queue[queue]
        yield OTHER_QUEUES, left


def count_put(call: Call, count: int) -> None:
    """Count messages that were put in through this node."""
    call.context.metrics.served.queue_push += count


def count_deliveries(call: Call, queue: str, deliveries: list[int]) -> None:
    """Count messages that this node hands out; each of `deliveries` is how often it was."""
    metrics = call.context.metrics
    metrics.served.queue_pop += len(deliveries)
    call.context.parts[Deliveries].add(queue, len(deliveries))
    metrics.queue_redelivered_total.add(sum(delivery > 1 for delivery in deliveries))


def measure(
    metrics: Metrics, store: QueueStore, room: WaitingRoom, named: Collection[str], now_ms: int
) -> Iterable[Found]:
    """How the queues stand, and who waits for them at this node. `now_ms` is cluster time."""
    gauges = (
        metrics.queue_depth, metrics.queue_in_flight, metrics.queue_dead, metrics.mufakat_queue_consumers,
    )  # fmt: skip
    others = [*queries.totals(store), room.waiting]
    named = [each for each in named or islice(store.queues, QUEUE_LABELS_MAX) if each != OTHER_QUEUES]
    for name in named:
        numbers = (*queries.counts(store, name), room.waiting_for(name))
        for place, number in enumerate(numbers):
            others[place] -= number
            yield gauges[place], (name,), number
        yield metrics.mufakat_queue_oldest_seconds, (name,), queries.oldest_ready_s(store, name, now_ms)
    for gauge, number in zip(gauges, others, strict=True):
        yield gauge, (OTHER_QUEUES,), number
