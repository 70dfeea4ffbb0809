"""Worst-case log entries of the queue."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from bench.costs.entries.case import Case, Group, Ready
from mufakat_server.raft.requests.proposals import SHARING_MAX
from mufakat_server.services.base.replicated.cancellations import CANCELLED_PER_ENTRY_MAX
from mufakat_server.services.queue.replicated.machine import QueueMachine
from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    AckBatch,
    AckThen,
    Cancel,
    ChangeDelay,
    Configure,
    ConfigureGroup,
    Delete,
    Dequeue,
    DequeueFromSet,
    Enqueue,
    EnqueueBatch,
    Extend,
    GiveBack,
    KeepQueues,
    More,
    Nack,
    Pop,
    Purge,
    ReachDate,
    Receive,
    Redrive,
    Reject,
    ReportDisk,
)
from mufakat_server.services.queue.replicated.model.limits import (
    BATCH_MAX,
    DEDUP_HOLDERS_CHECKED_MAX,
    QUEUES_PER_LIST_MAX,
)
from mufakat_server.services.queue.replicated.model.messages import DEAD, DELAYED, IN_FLIGHT, READY
from mufakat_server.services.queue.replicated.model.queue_sets import QueueSet
from mufakat_server.services.queue.replicated.moves.apply import WALKED_PER_ENTRY_MAX
from mufakat_server.services.queue.replicated.moves.commands import CancelMove, Move, MoveOn, Step
from mufakat_server.services.queue.replicated.sweeps.commands import ContinueSweep, StartSweep

#: Messages per queue. This exceeds the work limit of one entry, so a larger queue would cost no more.
MANY = 5_000
MINUTE_MS = 60_000
DAY_MS = 1440 * MINUTE_MS
#: A Unix time in milliseconds.
DATE_MS = 1_797_796_800_000
ALL_STATES = (READY, DELAYED, IN_FLIGHT, DEAD)
#: Messages that one step takes over all moves (`services.queue.local.leader.moves.COUNT_MAX`).
MOVED = 250


def nothing(number: int) -> More:
    return "", "", False, b""


def own_group(number: int) -> More:
    """Sets every optional message field, and gives each message its own message group."""
    return f"group-{number}", f"id-{number}", True, b'{"to":"all"}'


def one_group(number: int) -> More:
    return "group", f"id-{number}", True, b'{"to":"all"}'


def only_id(number: int) -> More:
    return "", f"id-{number}", True, b""


def for_window(number: int) -> More:
    return f"group-{number}", f"id-{number}", False, b'{"to":"all"}'


def batch(
    start: int, more: Callable[[int], More] = nothing, *, queue: str = "q", delay_ms: int = 0, ttl_ms: int = 0
) -> EnqueueBatch:
    """Returns a batch of the maximum size."""
    numbers = range(start, start + BATCH_MAX)
    return EnqueueBatch(
        tuple((queue, b"%d" % number, 0, delay_ms, ttl_ms) for number in numbers),
        () if more is nothing else tuple(map(more, numbers)),
    )


def filled(
    more: Callable[[int], More] = nothing, *, count: int = MANY, delay_ms: int = 0, ttl_ms: int = 0, **settings: Any
) -> Group:
    """Returns a state with `count` messages in the queue `q`, which is configured with `settings`."""
    group = Group(QueueMachine)
    group.apply(Configure("q", **settings))
    for start in range(0, count, BATCH_MAX):
        group.apply(batch(start, more, delay_ms=delay_ms, ttl_ms=ttl_ms))
    return group


def deliver(group: Group, count: int = MANY, visibility_ms: int = MINUTE_MS) -> list[tuple[int, str]]:
    """Delivers `count` messages and returns their ids and receipts."""
    taken: list[tuple[int, str]] = []
    while len(taken) < count:
        command = Dequeue("q", min(BATCH_MAX, count - len(taken)), visibility_ms, False, "consumer", "n1", True, 1)
        taken += [(int(each["msg_id"]), each["receipt"]) for each in group.apply(command)["messages"]]
    return taken


def failing(more: Callable[[int], More] = own_group) -> Group:
    """Returns a state in which the next failed delivery moves each message to a dead-letter queue."""
    return filled(more, max_deliveries=1, dead_letter_queue="failed")


def dead(more: Callable[[int], More] = own_group) -> Group:
    group = filled(more)
    for message_id, receipt in deliver(group):
        group.apply(Reject(message_id, receipt, "no such address"))
    return group


def put_in_many() -> Ready:
    return Ready(filled(for_window, message_ttl_ms=DAY_MS), (batch(MANY, for_window, ttl_ms=MINUTE_MS),), key="key")


def put_into_many_queues() -> Ready:
    """Each message creates a queue, and each queue schedules the expiry of a deduplication id."""
    group = Group(QueueMachine)
    messages = tuple((f"queue-{number}", b"1", 0, 0, MINUTE_MS) for number in range(BATCH_MAX))
    more = tuple(("", f"id-{number}", False, b"") for number in range(BATCH_MAX))
    return Ready(group, (EnqueueBatch(messages, more),), key="key")


def put_in_many_again() -> Ready:
    """The deduplication ids belong to expired messages, which must be removed first."""
    group = filled(only_id)
    group.apply(Configure("q", message_ttl_ms=MINUTE_MS))
    return Ready(group, (batch(MANY - BATCH_MAX, only_id),), after_ms=2 * MINUTE_MS)


def put_in_many_after_redrives() -> Ready:
    """Each deduplication id belongs to several expired messages."""
    group = Group(QueueMachine)
    for _ in range(DEDUP_HOLDERS_CHECKED_MAX + 1):
        group.apply(batch(0, only_id))
        for message_id, receipt in deliver(group, BATCH_MAX):
            group.apply(Reject(message_id, receipt))
    while group.apply(Redrive("q"))["more"]:
        pass
    group.apply(Configure("q", message_ttl_ms=MINUTE_MS))
    return Ready(group, (batch(0, only_id),), after_ms=2 * MINUTE_MS)


def put_in_behind_old_ones() -> Ready:
    """Both the expiry sweep and the enqueue find a message group with 5,000 expired messages."""
    group = filled(one_group, message_ttl_ms=MINUTE_MS)
    return Ready(group, (Enqueue("q", b"1", group="group"),), after_ms=2 * MINUTE_MS)


def take_many() -> Ready:
    command = Dequeue("q", BATCH_MAX, 0, False, "consumer", "n1", True, 1)
    return Ready(filled(own_group), (command,), key="key")


def take_many_of_one_group() -> Ready:
    command = Dequeue("q", BATCH_MAX, 0, False, "consumer", "n1", True, 1)
    return Ready(filled(one_group), (command,), key="key")


def receive_in_one_entry() -> Ready:
    """An SQS client receives at most ten messages."""
    return Ready(filled(own_group), (Receive("q", 10, 0, False, "consumer", "n1", True, 1),) * SHARING_MAX, key="key")


def take_in_one_entry() -> Ready:
    """The entry has the maximum number of dequeues, each of the largest size that may share an entry."""
    group = filled(own_group)
    most = max(count for count in range(1, BATCH_MAX + 1) if group.machine.inner.can_batch(Dequeue("q", count)))
    return Ready(group, (Dequeue("q", most, 0, False, "consumer", "n1", True, 1),) * SHARING_MAX, key="key")


def take_where_all_are_too_old() -> Ready:
    group = filled(ttl_ms=MINUTE_MS)
    return Ready(group, (Dequeue("q", 1, waits=True),) * SHARING_MAX, after_ms=2 * MINUTE_MS)


def pop_where_all_are_too_old() -> Ready:
    group = filled()
    group.apply(Configure("q", message_ttl_ms=MINUTE_MS))
    return Ready(group, (Pop("q", waits=True),) * SHARING_MAX, after_ms=2 * MINUTE_MS)


def take_after_a_purge() -> Ready:
    """All messages were requeued, and then the first half was purged."""
    group = filled()
    for message_id, receipt in deliver(group):
        group.apply(Nack(message_id, receipt))
    group.apply(Purge("q", (READY,), before_id=MANY // 2))
    return Ready(group, (Dequeue("q"),))


def old_ones_behind() -> tuple[Group, tuple[int, str]]:
    """Returns a state with a message group of 5,000 expired messages, and the delivery that blocks the message
    group."""
    group = filled(one_group)
    (taken,) = deliver(group, 1, DAY_MS)
    group.apply(Configure("q", message_ttl_ms=MINUTE_MS))
    group.advance(2 * MINUTE_MS)
    group.settle()
    return group, taken


def ack() -> Ready:
    group, taken = old_ones_behind()
    return Ready(group, (Ack(*taken),), key="key")


def nack() -> Ready:
    group, taken = old_ones_behind()
    return Ready(group, (Nack(*taken),), key="key")


def reject() -> Ready:
    group, taken = old_ones_behind()
    return Ready(group, (Reject(*taken),), key="key")


def extend() -> Ready:
    """All 5,000 deliveries time out at the same time."""
    group = filled()
    taken = deliver(group)
    return Ready(group, (Extend(*taken[-1]),), after_ms=2 * MINUTE_MS)


def ack_many() -> Ready:
    """Each acknowledgement unblocks the next message of its message group."""
    group = filled(own_group)
    for start in range(0, MANY, BATCH_MAX):
        group.apply(batch(start, for_window))
    return Ready(group, (AckBatch(tuple(deliver(group, BATCH_MAX))),), key="key")


def ack_and_put_in_many() -> Ready:
    group = filled(for_window)
    (taken,) = deliver(group, 1)
    new = batch(MANY, for_window, ttl_ms=MINUTE_MS)
    return Ready(group, (AckThen(*taken, new.messages, new.more),), key="key")


def give_many_back() -> Ready:
    group = failing()
    return Ready(group, (GiveBack(tuple(deliver(group, CANCELLED_PER_ENTRY_MAX)), seen=True),))


def cancel_many() -> Ready:
    group = filled(own_group)
    return Ready(group, (Cancel(tuple(range(1, BATCH_MAX + 1))),), key="key")


def shorten_the_time_to_live() -> Ready:
    return Ready(filled(own_group), (Configure("q", message_ttl_ms=1),), after_ms=MINUTE_MS)


def keep_no_dead_letters() -> Ready:
    return Ready(dead(), (Configure("q", max_dead=0),))


def dated_batch(start: int) -> EnqueueBatch:
    """Later messages have earlier dates."""
    dates_ms = tuple(DATE_MS - number for number in range(start, start + BATCH_MAX))
    return replace(batch(start, own_group, queue="q.fifo", ttl_ms=DAY_MS), dates_ms=dates_ms)


def dated() -> Group:
    group = Group(QueueMachine)
    for start in range(0, MANY, BATCH_MAX):
        group.apply(dated_batch(start))
    return group


def put_in_many_with_dates() -> Ready:
    return Ready(dated(), (dated_batch(MANY),), key="key")


def report_disk() -> Ready:
    return Ready(Group(QueueMachine), (ReportDisk("node1", is_short=True),))


def reach_dates() -> Ready:
    return Ready(dated(), (ReachDate(DATE_MS),))


def change_the_delay() -> Ready:
    group = Group(QueueMachine)
    for start in range(0, MANY, BATCH_MAX):
        group.apply(batch(start, own_group, queue="q.fifo", delay_ms=MINUTE_MS))
    return Ready(group, (ChangeDelay("q.fifo", MINUTE_MS, 0),), key="key")


def keep_queues() -> Ready:
    group, names = Group(QueueMachine), tuple(f"q{number}" for number in range(BATCH_MAX))
    for name in names:
        group.apply(Configure(name))
    return Ready(group, (KeepQueues(names),))


def redrive() -> Ready:
    return Ready(dead(), (Redrive("q"),), key="key")


def purge() -> Ready:
    return Ready(filled(own_group), (Purge("q", ALL_STATES),), key="key")


def purge_another_queue() -> Ready:
    """The only message of the queue has a higher id than 5,000 messages of another queue."""
    group = filled()
    group.apply(Enqueue("other", b"1"))
    return Ready(group, (Purge("other", ALL_STATES),))


def purge_dead_letters() -> Ready:
    return Ready(dead(), (Purge("q", ALL_STATES),), key="key")


def delete() -> Ready:
    return Ready(filled(for_window), (Delete("q"),), key="key")


def delete_after_many_ids() -> Ready:
    """The queue still remembers the deduplication ids of 5,000 purged messages."""
    group = filled(for_window)
    while group.apply(Purge("q", ALL_STATES))["more"]:
        pass
    return Ready(group, (Delete("q"),))


def moving(more: Callable[[int], More] = own_group) -> tuple[Group, int]:
    """Returns a state with a newly started move, and the id of the move."""
    group = filled(more)
    return group, int(group.apply(Move("q", "to", 0, 1))["move_id"])


def begin_to_move() -> Ready:
    return Ready(filled(own_group), (Move("q", "to", 0, 1),))


def move_on() -> Ready:
    group, move_id = moving()
    return Ready(group, (MoveOn((Step(move_id, 0, MOVED),)),))


def move_one_group_on() -> Ready:
    group, move_id = moving(one_group)
    return Ready(group, (MoveOn((Step(move_id, 0, MOVED),)),))


def move_one_source_on(is_grouped: bool) -> Ready:
    """The walk passes the most messages of another source, and then moves the most. A mark would cost the same."""
    group, name = Group(QueueMachine), "group" * is_grouped
    for source, count in (("other", WALKED_PER_ENTRY_MAX - MOVED), ("q", MOVED)):
        group.apply(Configure(source, dead_letter_queue="failed"))
        for _ in range(count):
            group.apply(Enqueue(source, b"1", group=name))
            (each,) = group.apply(Dequeue(source))["messages"]
            group.apply(Reject(int(each["msg_id"]), each["receipt"]))
    move_id = int(group.apply(Move("failed", "", 0, 1, source="q"))["move_id"])
    return Ready(group, (MoveOn((Step(move_id, 0, MOVED),)),))


def start_sweep() -> Ready:
    return Ready(filled(own_group), (StartSweep(Purge.OP, ("q", ALL_STATES)),), key="key")


def continue_sweep() -> Ready:
    group = filled(own_group)
    started = group.apply(StartSweep(Purge.OP, ("q", ALL_STATES)))
    return Ready(group, (ContinueSweep(int(started["sweep_id"])),))


def cancel_move() -> Ready:
    group, move_id = moving()
    return Ready(group, (CancelMove(move_id),))


def deliveries_end() -> Ready:
    group = filled(own_group)
    deliver(group)
    return Ready(group, after_ms=2 * MINUTE_MS)


def last_deliveries_end() -> Ready:
    group = failing()
    deliver(group)
    return Ready(group, after_ms=2 * MINUTE_MS)


def delays_end() -> Ready:
    return Ready(filled(own_group, delay_ms=MINUTE_MS), after_ms=2 * MINUTE_MS)


def times_to_live_end() -> Ready:
    return Ready(filled(one_group, ttl_ms=MINUTE_MS), after_ms=2 * MINUTE_MS)


def windows_end() -> Ready:
    return Ready(filled(for_window), after_ms=DAY_MS)


def queues_are_idle() -> Ready:
    """The maximum number of queues were each used once and then left idle."""
    group = Group(QueueMachine)
    for number in range(10_000):
        group.apply(Enqueue(f"queue-{number}", b"1"))
        group.apply(Pop(f"queue-{number}"))
    return Ready(group, after_ms=2 * DAY_MS)


def limited() -> Group:
    """Returns a state in which 2,500 message groups have two messages each, and every kind of limit."""
    rates = {"per_second": 1_000_000, "group_per_second": 0.01}
    return filled(
        lambda number: (f"group-{number // 2}", "", False, b""), group_concurrency=2, concurrency=MANY, **rates
    )


def at_their_rate() -> Group:
    group = limited()
    deliver(group, MANY // 2, DAY_MS)
    return group


def urgent_batch(start: int) -> EnqueueBatch:
    """Has a message of the highest priority for 1,000 groups of `limited`, in the reverse order of their turns."""
    more = tuple((f"group-{start + number}", "", False, b"") for number in reversed(range(BATCH_MAX)))
    return EnqueueBatch((("q", b"1", 9, 0, 0),) * BATCH_MAX, more)


def restore_the_order() -> Ready:
    group = limited()
    for start in (0, BATCH_MAX):
        group.apply(urgent_batch(start))
    return Ready(group, (Configure("q", group_concurrency=1),))


def take_behind_dead_letters() -> Ready:
    group = failing(nothing)
    for message_id, receipt in deliver(group):
        group.apply(Reject(message_id, receipt))
    group.apply(Configure("q", dead_letter_queue=""))
    group.apply(batch(0, queue="failed"))
    return Ready(group, (DequeueFromSet("failed", max=BATCH_MAX),))


def many_queues() -> Group:
    group = Group(QueueMachine)
    for start in range(0, MANY, BATCH_MAX):
        group.apply(EnqueueBatch(tuple((f"q{start + number}", b"1", 0, 0, 0) for number in range(BATCH_MAX))))
    return group


def take_from_a_new_list() -> Ready:
    members = QueueSet.of_list([f"q{number}" for number in range(QUEUES_PER_LIST_MAX)])
    return Ready(many_queues(), (DequeueFromSet(*members, max=BATCH_MAX),))


def take_from_emptied_queues() -> Ready:
    """Other consumers have emptied the queues, and the prefix has not noticed that yet."""
    group = many_queues()
    for number in range(MANY):
        group.apply(Pop(f"q{number}"))
    return Ready(group, (DequeueFromSet("q"),))


CASES = (
    Case("put in 1,000 messages with all that they can have", (EnqueueBatch,), put_in_many),
    Case("put in 1,000 messages whose ids old ones have", (EnqueueBatch,), put_in_many_again),
    Case("put in 1,000 messages whose ids 5,000 redriven ones have", (EnqueueBatch,), put_in_many_after_redrives),
    Case("put 1,000 messages into 1,000 new queues", (EnqueueBatch,), put_into_many_queues),
    Case("put a message into a group with 5,000 that are too old", (Enqueue,), put_in_behind_old_ones),
    Case("take 1,000 messages of 1,000 groups", (Dequeue,), take_many),
    Case("take 1,000 messages of one group", (Dequeue,), take_many_of_one_group),
    Case("take as many messages as commands that share an entry may", (Dequeue,), take_in_one_entry),
    Case("receive as SQS clients that share an entry", (Receive,), receive_in_one_entry),
    Case("take 1,000 messages of limited groups", (Dequeue,), lambda: Ready(limited(), (Dequeue("q", BATCH_MAX),))),
    Case("take 1,000 messages from a new list of 20,000", (DequeueFromSet,), take_from_a_new_list),
    Case("take from a prefix of 5,000 emptied queues", (DequeueFromSet,), take_from_emptied_queues),
    Case(
        "change the rate of 2,500 groups",
        (Configure,),
        lambda: Ready(at_their_rate(), (Configure("q", group_per_second=0.02),)),
    ),
    Case("take from a prefix behind 5,000 dead letters", (DequeueFromSet,), take_behind_dead_letters),
    Case("put urgent messages into 1,000 groups", (EnqueueBatch,), lambda: Ready(limited(), (urgent_batch(0),))),
    Case("restore the order of 2,000 groups", (Configure,), restore_the_order),
    Case("pause a group", (ConfigureGroup,), lambda: Ready(limited(), (ConfigureGroup("q", "g", paused=True),))),
    Case("2,500 groups open at the same time", (), lambda: Ready(at_their_rate(), after_ms=2 * MINUTE_MS)),
    Case("take a message where 5,000 are too old", (Dequeue,), take_where_all_are_too_old),
    Case("take a message after a purge of 2,500 that came back", (Dequeue,), take_after_a_purge),
    Case("pop a message where 5,000 are too old", (Pop,), pop_where_all_are_too_old),
    Case("acknowledge a message before 4,999 of its group that are too old", (Ack,), ack),
    Case("acknowledge 1,000 messages of 1,000 groups", (AckBatch,), ack_many),
    Case("acknowledge a message and put in 1,000", (AckThen,), ack_and_put_in_many),
    Case("give a message back before 4,999 of its group that are too old", (Nack,), nack),
    Case("reject a message before 4,999 of its group that are too old", (Reject,), reject),
    Case("give back 500 messages that become dead letters", (GiveBack,), give_many_back),
    Case("extend one of 5,000 deliveries that have ended", (Extend,), extend),
    Case("cancel 1,000 messages", (Cancel,), cancel_many),
    Case("let 5,000 messages be too old", (Configure,), shorten_the_time_to_live),
    Case("keep none of 5,000 dead letters", (Configure,), keep_no_dead_letters),
    Case("put in 1,000 messages with dates", (EnqueueBatch,), put_in_many_with_dates),
    Case("reach the dates of 5,000 messages", (ReachDate,), reach_dates),
    Case("report a short disk", (ReportDisk,), report_disk),
    Case("end the delay of 5,000 messages of a FIFO queue", (ChangeDelay,), change_the_delay),
    Case("keep 1,000 idle queues", (KeepQueues,), keep_queues),
    Case("put 5,000 dead letters back", (Redrive,), redrive),
    Case("purge 5,000 messages", (Purge,), purge),
    Case("purge 5,000 dead letters", (Purge,), purge_dead_letters),
    Case("purge one message behind 5,000 of another queue", (Purge,), purge_another_queue),
    Case("delete a queue with 5,000 messages", (Delete,), delete),
    Case("delete a queue that knows 5,000 ids", (Delete,), delete_after_many_ids),
    Case("start a sweep of 5,000 messages", (StartSweep,), start_sweep),
    Case("continue a sweep of 5,000 messages", (ContinueSweep,), continue_sweep),
    Case("begin to move 5,000 messages", (Move,), begin_to_move),
    Case("move messages of 5,000 groups", (MoveOn,), move_on),
    Case("move messages of one group", (MoveOn,), move_one_group_on),
    Case("move the messages of one source", (MoveOn,), lambda: move_one_source_on(is_grouped=False)),
    Case("move the messages of one source and group", (MoveOn,), lambda: move_one_source_on(is_grouped=True)),
    Case("end a move", (CancelMove,), cancel_move),
    Case("5,000 deliveries end at the same time", (), deliveries_end),
    Case("5,000 messages become dead letters at the same time", (), last_deliveries_end),
    Case("5,000 delays end at the same time", (), delays_end),
    Case("5,000 messages of one group become too old", (), times_to_live_end),
    Case("5,000 ids are free again at the same time", (), windows_end),
    Case("10,000 queues are forgotten", (), queues_are_idle),
)
