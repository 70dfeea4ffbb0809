"""Writes the state of delivery as snapshot records, and rebuilds its indexes from them and from the messages.

| record | content |
|---|---|
| `["turn", last_turn]`, `["list", ...]` | only if a set of queues was used; see `turns` and `StoredLists.records` |
| `["order", queue, priority, [id...]]` | `Lane.fresh`, in delivery order |
| `["turns", queue, priority, turns ahead, [id...]]` | `Lane.turns`, in delivery order |
| `["scopes", queue, position of its recheck or nil]` | each queue that has had a limit |
| `["exceptions", ...]`, `["buckets", ...]` | see `Limiter.records` |
| `["requeued", queue, [id...]]` | for such a queue: the returned messages that are active |
| `["passed", queue, [position...]]` | see `MessageGroups.passed` |
| `["parked", queue, [position...]]` | see `MessageGroups.parked` |
| `["pruning", queue, due_ms, group]` | see `Limiter.pruning` |
| `["opening", [queue...]]` | the line of `Limiter.blocking` |

Message groups and the order of returned messages are not written; a restore recomputes them.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any

from ..indexes.fifo import FrozenFifo
from ..indexes.message_table import MessageTable
from ..indexes.queue import Queue
from ..model.messages import READY, Message
from .dispatcher import Dispatcher
from .group_turns import groups_of

#: Maximum number of ids in a record.
IDS_PER_RECORD = 1024


class DeliveryCopy:
    """A point-in-time copy of the state of delivery. Its records have three places in a snapshot."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        store = dispatcher.store
        #: The records that precede the queues.
        self.heads: list[list[Any]] = [["turn", dispatcher.turns.last_turn]] if dispatcher.turns.last_turn else []
        #: The start of a record, the ids that follow it, and whether these may include ids of removed messages.
        self._orders: list[tuple[list[Any], FrozenFifo, bool]] = []
        self._rest: list[Iterable[list[Any]]] = [dispatcher.lists.records()]
        for name, queue in store.queues.items():
            lanes = queue.lanes.by_priority
            for lane in lanes if queue.ready > queue.held_up else ():
                if lane.fresh_count:
                    has_stale = len(lane.fresh) > lane.fresh_count
                    self._orders.append((["order", name, lane.priority], lane.fresh.copy(), has_stale))
                if lane.turn_count:
                    self._orders.append((["turns", name, lane.priority, lane.turns_ahead], lane.turns.copy(), False))
            if queue.scopes is not None:
                returned = [each for lane in lanes for each in lane.returned] if queue.groups is not None else []
                self._rest += (
                    [["scopes", name, dispatcher.group_turns.rechecks.get(name)]],
                    dispatcher.limiter.records(queue, queue.scopes),
                    in_records(["requeued", name], [each for each in returned if store.messages[each].group]),
                    in_records(["passed", name], () if queue.groups is None else sorted(queue.groups.passed)),
                    in_records(
                        ["parked", name], () if queue.groups is None else sorted(queue.groups.parked.values())
                    ),
                )
        self._rest.append([["pruning", name, *place] for name, place in sorted(dispatcher.limiter.pruning.items())])
        self._rest.append(in_records(["opening"], [*dispatcher.limiter.blocking.line]))

    def orders(self, messages: MessageTable) -> Iterator[list[Any]]:
        """Yields the records that follow the messages. `messages` is their copy from the same time."""
        for head, order, has_stale in self._orders:
            # Looking up each id would be most of the work of a snapshot whose rows were kept.
            yield from in_records(head, messages.existing(order) if has_stale else order)

    def rest(self) -> Iterator[list[Any]]:
        return chain.from_iterable(self._rest)


def in_records(head: list[Any], items: Iterable[object]) -> Iterator[list[Any]]:
    """Yields records that consist of `head` and a list of the next items. Yields none if there is no item."""
    rest = iter(items)
    while part := list(islice(rest, IDS_PER_RECORD)):
        yield [*head, part]


class DeliveryRestorer:
    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher, self._store = dispatcher, dispatcher.store
        #: The ids of the "requeued" records.
        self._requeued: list[int] = []
        #: The positions of the "parked" records. No two messages have the same position.
        self._parked: set[int] = set()
        #: The dead letters that "order" and "turns" records list.
        self._dead_letters: list[int] = []
        #: The groups with a requeued message (a dict as an ordered set).
        self._with_requeued: dict[tuple[Queue, str], None] = {}

    def add(self, queue: Queue, message_id: int, message: Message) -> None:
        """Registers any message. A ready one without details that was never delivered may be left out."""
        is_requeued = message.state == READY and message.receipt > 0
        if group := message.group:
            groups_of(queue).enter(group, message_id, message)
            queue.held_up += message.state == READY
            if is_requeued:
                self._with_requeued[queue, group] = None
        elif is_requeued:
            queue.lanes.add(message_id, message, is_returned=True)
        elif message.state == READY and message.is_dead_letter:
            self._dead_letters.append(message_id)

    def hold_up(self, queue: Queue, ids: Sequence[int]) -> None:
        """A faster `add` for new, ready messages that have only a group. Pass them to `add_to_group` later."""
        queue.held_up += len(ids)
        groups_of(queue).note_waiting(ids)

    def add_to_group(self, queue: Queue, group: str, priority: int, ids: Sequence[int]) -> None:
        """The ids must be ascending."""
        groups_of(queue).enter_all(group, priority, ids)

    def restore(self, record: list[Any]) -> None:
        queues, dispatcher = self._store.queues, self._dispatcher
        match record:
            case ["turn", last_turn]:
                dispatcher.turns.last_turn = last_turn
            case ["list", *_]:
                dispatcher.lists.restore(record)
            case ["order", name, priority, ids]:
                queues[name].lanes.of(priority).add_plain(ids)
            case ["turns", name, priority, ahead, ids]:
                queues[name].lanes.of(priority).restore_turns(ids, ahead)
            case ["scopes", name, position]:
                dispatcher.limiter.scopes_of(queues[name])
                if position is not None:
                    dispatcher.group_turns.rechecks[name] = position
            case ["exceptions" | "buckets", name, _]:
                dispatcher.limiter.restore(queues[name], record)
            case ["requeued", _, ids]:
                self._requeued += ids
            case ["passed", name, positions]:
                groups_of(queues[name]).passed.update(positions)
            case ["parked", _, positions]:
                self._parked.update(positions)
            case ["pruning", name, due_ms, group]:
                dispatcher.limiter.pruning[name] = due_ms, group
            case ["opening", names]:
                dispatcher.limiter.blocking.join_line(names)
            case _:
                raise ValueError(f"unknown record in a queue snapshot: {record[:1]!r}")

    def finish(self) -> None:
        """Restores the active messages of the groups. Call this after the last record."""
        store = self._store
        for queue in store.queues.values():
            self._dispatcher.count_dead_letter_queue(queue, queue.settings.dead_letter_queue, 1)
            if queue.groups is not None:
                for lane in queue.lanes.by_priority:
                    self._dead_letters += self._activate_all(queue, chain(lane.fresh, lane.turns))
        for message_id in self._dead_letters:
            message = store.messages[message_id]
            store.queues[message.queue].lanes.mark(message_id, message)
        for message_id in chain(self._requeued, self._implied_requeued()):
            message = store.messages[message_id]
            queue = store.queues[message.queue]
            self._activate_all(queue, (message_id,))
            queue.lanes.add(message_id, message, is_returned=True)

    def _activate_all(self, queue: Queue, ids: Iterable[int]) -> list[int]:
        """Makes those of the messages active or parked that have a group. Returns the dead letters among them."""
        groups, dead_letters = groups_of(queue), []
        for message_id in ids:
            message = self._store.messages.get(message_id)
            if message is None or (details := message.details) is None:
                continue
            if (group := groups.ready_of(details.group)) is not None:
                position, active = details.position or message_id, group.active
                groups.set_active(group, position, message.priority)
                if position in self._parked:
                    groups.park(details.group, group, message.priority)
                    group.active = active
                queue.held_up -= 1
                if details.source and message.is_dead_letter:
                    dead_letters.append(message_id)
        return dead_letters

    def _implied_requeued(self) -> Iterator[int]:
        """Yields the active messages that no record lists. Without limits, that is the first requeued message of
        each group that has no message that is active, in flight or waiting for a retry."""
        for queue, name in self._with_requeued:
            groups = groups_of(queue)
            group = groups.ready_of(name)
            if queue.scopes is None and group is not None and groups.is_free(name, group):
                yield next(
                    each for each in map(groups.id_at, group.positions()) if self._store.messages[each].receipt
                )
