"""Checks that the responses which the queue clients received are consistent with each other.

The rules rely on these facts:

- A delivery begins between the `asked_us` and the `told_us` of its request. Its visibility timeout ends no earlier
  than `asked_us` plus the visibility. Two deliveries of a message, or a delivery and an ack, are a violation only
  if they conflict for every possible start time.
- Receipts increase within a Raft group, so they give the order in which deliveries began.
- A deq with an unknown outcome (`UnknownReceive`) may take a message at any later time, and the node may requeue that
  message without counting the delivery. After such a request, the rules do not require any message to be available.
- A redrive resets the delivery count of dead letters. A snooze or a hold takes one delivery off the count.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import accumulate, pairwise, permutations

from tests.simulation.checkers.queue_history import (
    Cancel,
    Delivery,
    Ending,
    Peeked,
    Popped,
    Record,
    Redrive,
    ReplayedDelivery,
    Sent,
)
from tests.simulation.harness.plan import certain_us

#: A time later than any event.
NEVER_US = 1 << 60


@dataclass(slots=True)
class MessageHistory:
    """All recorded events of one message."""

    msg_id: str
    #: The names that were seen with this message id. More than one name is a violation.
    names: dict[str, None] = field(default_factory=dict)
    #: Sorted by receipt.
    deliveries: list[Delivery] = field(default_factory=list)
    pops: list[Popped] = field(default_factory=list)
    peeked: list[Peeked] = field(default_factory=list)
    endings: list[Ending] = field(default_factory=list)
    told_again: list[ReplayedDelivery] = field(default_factory=list)
    cancels: list[Cancel] = field(default_factory=list)
    #: For each receipt, the time until which the delivery was certainly in flight.
    out_until_us: dict[int, int] = field(default_factory=dict)
    queue: str = ""
    #: The request that enqueued the first of `names`, if any.
    sent: Sent | None = None

    @property
    def taken(self) -> list[Delivery | Popped]:
        return [*self.deliveries, *self.pops]

    @property
    def first(self) -> Delivery | Popped | None:
        """The first delivery or pop that a client received."""
        return next(iter(self.taken), None)

    @property
    def is_gone(self) -> bool:
        """True if the message may have been acknowledged, popped or cancelled."""
        is_acknowledged = any(each.kind == "ack" and each.ok is not False for each in self.endings)
        return is_acknowledged or bool(self.pops) or self.may_be_cancelled

    @property
    def has_started(self) -> bool:
        """True if a client got a delivery and did not snooze the last one. Its TTL must then make a dead letter."""
        snoozed = {each.receipt for each in self.endings if each.is_snooze and each.ok is not False}
        return bool(self.deliveries) and self.deliveries[-1].receipt not in snoozed

    @property
    def may_be_cancelled(self) -> bool:
        return any(each.state != "not_found" for each in self.cancels)


def judge(record: Record) -> str:
    """Returns the first violation in the record, or an empty string if there is none."""
    return next(_Checker(record).complaints(), "")


class _Checker:
    """Checks one record. Each `_check` method yields violations."""

    def __init__(self, record: Record) -> None:
        self._record = record
        self._lives: dict[str, MessageHistory] = {}
        self._redrives: dict[str, list[Redrive]] = defaultdict(list)
        for redrive in record.redrives:
            self._redrives[redrive.queue].append(redrive)
        #: For each queue, the time of the first deq with an unknown outcome.
        self._unsure_us: dict[str, int] = {}
        for untold in record.untold:
            if untold.kind == "deq":
                before_us = self._unsure_us.get(untold.queue, NEVER_US)
                self._unsure_us[untold.queue] = min(before_us, untold.asked_us)
        self._gather()

    def complaints(self) -> Iterator[str]:
        yield from self._check_names()
        for life in self._lives.values():
            yield from self._check_endings(life)
            yield from self._check_gone(life)
            yield from self._check_cancelled(life)
            yield from self._check_overlaps(life)
            yield from self._check_numbers(life)
            yield from self._check_delays(life)
            yield from self._check_told_again(life)
        yield from self._check_loss()
        yield from self._check_order()
        yield from self._check_groups()
        yield from self._check_returned()
        yield from self._check_ready()
        yield from self._check_stats()

    def _gather(self) -> None:
        record = self._record
        for sent in record.sent.values():
            if sent.msg_id is not None:
                self._life(sent.msg_id, sent.name)
        for delivery in sorted(record.deliveries, key=lambda each: each.receipt):
            self._life(delivery.msg_id, delivery.name).deliveries.append(delivery)
        for pop in record.pops:
            self._life(pop.msg_id, pop.name).pops.append(pop)
        for peeked in record.peeked:
            self._life(peeked.msg_id, peeked.name).peeked.append(peeked)
        for ending in sorted(record.endings, key=lambda each: each.asked_us):
            self._lives[ending.msg_id].endings.append(ending)
        for again in record.told_again:
            self._lives[again.msg_id].told_again.append(again)
        for cancel in record.cancels:
            self._lives[cancel.msg_id].cancels.append(cancel)

    def _life(self, msg_id: str, name: str) -> MessageHistory:
        life = self._lives.get(msg_id)
        if life is None:
            life = self._lives[msg_id] = MessageHistory(msg_id, sent=self._record.sent.get(name))
        life.names[name] = None
        if name in self._record.sent:
            life.queue = self._record.sent[name].queue
        return life

    def _redriven(self, queue: str, after_us: int, before_us: int) -> bool:
        """Returns True if a redrive may have taken effect between the two times."""
        return any(
            each.asked_us < before_us and (each.told_us is None or each.told_us > after_us)
            for each in self._redrives[queue]
        )

    # One message

    def _check_names(self) -> Iterator[str]:
        """Checks that every message was sent by a producer, has one id, and was enqueued only once."""
        ids: dict[str, str] = {}
        for life in self._lives.values():
            if len(life.names) > 1:
                yield f"message {life.msg_id} had these payloads: {', '.join(life.names)}"
            for name in life.names:
                sent = self._record.sent.get(name)
                if sent is None:
                    yield f"message {life.msg_id}, {name!r}, was put in by nobody"
                elif sent.not_done:
                    yield f"message {life.msg_id} is {name}, and its producer was told that it was not put in: {sent}"
                elif ids.setdefault(name, life.msg_id) != life.msg_id:
                    yield f"{name} was put in once and is two messages, {ids[name]} and {life.msg_id}"

    def _check_endings(self, life: MessageHistory) -> Iterator[str]:
        """Checks that ending a delivery succeeds once while it is in flight, and fails after a redelivery."""
        by_receipt: dict[int, list[Ending]] = defaultdict(list)
        for ending in life.endings:
            by_receipt[ending.receipt].append(ending)
        later_told_us = NEVER_US
        for delivery in reversed(life.deliveries):
            endings = by_receipt[delivery.receipt]
            until_us, complaint = _out_until(delivery, endings)
            life.out_until_us[delivery.receipt] = until_us
            if complaint:
                yield complaint
            for ending in endings:
                if ending.ok and ending.asked_us > later_told_us:
                    yield f"{ending} was taken, and another delivery was told at {later_told_us} (after {delivery})"
            later_told_us = min(later_told_us, delivery.told_us)
        for receipt in by_receipt:
            if receipt not in life.out_until_us:
                yield f"message {life.msg_id} has no delivery {receipt}, which somebody ended"

    def _check_overlaps(self, life: MessageHistory) -> Iterator[str]:
        """Checks that a message is not delivered while an earlier delivery is certainly in flight."""
        told: Delivery | None = None
        for delivery in reversed(life.deliveries):
            until_us = life.out_until_us[delivery.receipt]
            if told is not None and told.told_us < until_us:
                yield f"{told} was told while {delivery} was out, until {until_us}"
            if told is None or delivery.told_us < told.told_us:
                told = delivery
            for pop in life.pops:
                if pop.told_us < until_us:
                    yield f"{pop} was told while {delivery} was out, until {until_us}"
        for one, other in pairwise(life.deliveries):
            if one.receipt == other.receipt:
                yield f"one receipt was told twice: {one} and {other}"

    def _check_gone(self, life: MessageHistory) -> Iterator[str]:
        """Checks that a message is acknowledged or popped at most once, and never appears afterwards."""
        acks = [each for each in life.endings if each.kind == "ack" and each.ok]
        if len(acks) + len(life.pops) > 1:
            yield f"message {life.msg_id} ended twice: {[*acks, *life.pops]}"
        for ack in acks:
            if life.deliveries[-1].receipt > ack.receipt:
                yield f"{life.deliveries[-1]} is later than the ack that was told ok: {ack}"
        for ended in (*acks, *life.pops):
            assert ended.told_us is not None
            for seen in (*life.deliveries, *life.peeked):
                if seen.asked_us > ended.told_us:
                    yield f"{seen} was asked for after the message was gone: {ended}"

    def _check_cancelled(self, life: MessageHistory) -> Iterator[str]:
        """Checks that a cancelled message is not delivered again. Its current consumer may end the delivery, and
        each extend reports the cancellation. A message reported as `not_found` may be a dead letter, which can
        reappear after a redrive."""
        for cancel in life.cancels:
            later: list[Delivery | Popped | Peeked | Ending | ReplayedDelivery] = life.taken
            if cancel.state == "not_found":
                later = [each for each in later if not self._redriven(life.queue, cancel.asked_us, each.told_us)]
            elif cancel.state == "in_flight":
                extends = (each for each in life.endings if each.ok and each.kind == "extend")
                later += [*life.told_again, *(each for each in extends if each.state != "cancelled")]
            else:
                later += [*life.told_again, *life.peeked, *(each for each in life.endings if each.ok)]
            for each in later:
                if cancel.told_us is not None and each.asked_us > cancel.told_us:
                    yield f"{each} came after {cancel}"

    def _check_numbers(self, life: MessageHistory) -> Iterator[str]:
        """Checks that delivery counts increase up to `max_deliveries`, and that a rejected message stays dead."""
        sent, taken = life.sent, life.taken
        snoozes = {each.receipt: each for each in life.endings if each.is_snooze and each.ok is not False}
        for one, other in pairwise(taken):
            snooze = snoozes.get(one.receipt) if isinstance(one, Delivery) else None
            if self._redriven(life.queue, one.asked_us, other.told_us):
                continue
            if other.number + (snooze is not None) <= one.number:
                yield f"the number of deliveries does not rise: {one} and then {other}"
            if snooze is not None and snooze.ok and other.number > one.number and not self._may_miss(other):
                yield f"{snooze} used an attempt: {one} and then {other}"
        for snooze in snoozes.values():
            if snooze.state == "dead":
                yield f"{snooze} made a dead letter"
        since_us, maximum = self._record.configured.get(life.queue, (0, 0))
        if maximum and sent is not None and sent.asked_us > since_us:
            for each in taken:
                if each.number > maximum:
                    yield f"{each} is one delivery more than the {maximum} of its queue"
        for ending in life.endings:
            if ending.kind == "reject" and ending.ok:
                for each in taken:
                    is_later = isinstance(each, Popped) or each.receipt > ending.receipt
                    if is_later and not self._redriven(life.queue, ending.asked_us, each.told_us):
                        yield f"{each} came after its message was rejected, {ending}, and nobody moved it back"

    def _may_miss(self, taken: Delivery | Popped) -> bool:
        """Returns True if the history may lack an earlier delivery from the same queue."""
        unknown = (*self._record.untold, *self._record.retried)
        return any(each.queue == taken.queue and each.asked_us < taken.told_us for each in unknown)

    def _check_delays(self, life: MessageHistory) -> Iterator[str]:
        """Checks that a message is not delivered before its initial delay or the delay of a nack has passed."""
        sent, taken = life.sent, life.taken
        if sent is not None and sent.delay_s:
            for each in taken:
                if each.told_us < sent.asked_us + certain_us(sent.delay_s):
                    yield f"{each} was told before the delay of {sent} was over"
        for nack in life.endings:
            if not nack.delay_s or not nack.ok:
                continue
            if nack.state == "ready":
                yield f"{nack} asked for a delay, and the message was ready"
            for each in taken:
                is_later = isinstance(each, Popped) or each.receipt > nack.receipt
                if is_later and nack.state == "delayed" and each.told_us < nack.asked_us + certain_us(nack.delay_s):
                    yield f"{each} was told before the delay of {nack} was over"

    def _check_told_again(self, life: MessageHistory) -> Iterator[str]:
        """Checks that a repeated deq does not return a delivery that was already known to have ended."""
        for again in life.told_again:
            over = [each for each in life.deliveries if each.receipt > again.receipt]
            over += life.pops
            over += [
                each for each in life.endings if each.receipt == again.receipt and each.ok and each.kind != "extend"
            ]
            for each in over:
                if each.told_us is not None and each.told_us < again.asked_us:
                    yield f"{again} was told once more, and was over: {each}"

    # One queue

    def _check_loss(self) -> Iterator[str]:
        """Checks after draining that no enqueued message is lost. Each pop with an unknown outcome excuses one
        message."""
        if not self._record.is_drained:
            return
        missing = defaultdict(list)
        for life in self._lives.values():
            sent = life.sent
            if sent is not None and (sent.ttl_s is None or life.has_started) and not life.is_gone:
                missing[sent.queue].append(life)
        popped = Counter(each.queue for each in self._record.untold if each.kind == "pop")
        for queue, lost in missing.items():
            if len(lost) > popped[queue]:
                yield f"{len(lost)} messages of {queue} are lost, and {popped[queue]} may be; one is {lost[0]}"

    def _check_order(self) -> Iterator[str]:
        """Checks FIFO order among the first deliveries of undelayed messages with equal priority."""
        lanes = defaultdict(list)
        for life in self._lives.values():
            sent, first = life.sent, life.first
            if sent is None or sent.told_us is None or sent.delay_s or first is None or first.number != 1:
                continue
            if not sent.group and not self._redriven(sent.queue, sent.asked_us, first.told_us):
                lanes[sent.queue, sent.priority].append((sent, first))
        for (queue, _), lane in lanes.items():
            earlier = sorted(lane, key=lambda each: each[0].told_us or 0)
            # `last` is the most recently delivered of the messages that were enqueued before `sent`.
            last, position = None, 0
            for sent, first in sorted(lane, key=lambda each: each[0].asked_us):
                while position < len(earlier) and (earlier[position][0].told_us or 0) < sent.asked_us:
                    if last is None or earlier[position][1].asked_us > last[1].asked_us:
                        last = earlier[position]
                    position += 1
                if last is not None and first.told_us < min(last[1].asked_us, self._unsure_us.get(queue, NEVER_US)):
                    yield f"{first} of {sent} overtook {last[1]} of {last[0]}"

    def _check_groups(self) -> Iterator[str]:
        """Checks that the messages of a message group are delivered in order and one at a time."""
        groups = defaultdict(list)
        for life in self._lives.values():
            sent = life.sent
            if sent is not None and sent.group:
                groups[sent.queue, sent.group].append((sent, life))
        for members in groups.values():
            for (sent, life), (other, later) in permutations(members, 2):
                for taken in later.taken:
                    if self._is_under_way(life, taken):
                        yield f"{taken} of {other} came while another one of its group was under way: {life}"
                first = life.first
                if first is None or later.first is None or sent.told_us is None or sent.told_us >= other.asked_us:
                    continue
                is_moved = self._redriven(sent.queue, sent.asked_us, first.told_us)
                if later.first.told_us < first.asked_us and not is_moved:
                    yield f"{later.first} of {other} overtook {first} of {sent}, of one group"

    def _is_under_way(self, life: MessageHistory, taken: Delivery | Popped) -> bool:
        """Returns True if the message was certainly in flight or awaiting redelivery when `taken` was delivered."""
        for delivery in life.deliveries:
            if delivery.told_us < taken.asked_us and taken.told_us < life.out_until_us[delivery.receipt]:
                return True
        return any(
            one.told_us < taken.asked_us
            and taken.told_us < following.asked_us
            and not self._redriven(life.queue, one.asked_us, following.told_us)
            for one, following in pairwise(life.taken)
        )

    def _check_returned(self) -> Iterator[str]:
        """Checks that a requeued message is delivered before newer messages of the same priority."""
        taken_of = defaultdict(list)
        for taken in (*self._record.deliveries, *self._record.pops):
            taken_of[taken.queue].append(taken)
        for life in self._lives.values():
            mine = life.sent
            if mine is None or mine.told_us is None:
                continue
            for since_us, until_us, priority in self._times_returned(life):
                for each in taken_of[mine.queue]:
                    other = self._record.sent.get(each.name)
                    if other is None or other.priority != priority or other.asked_us < mine.told_us:
                        continue
                    sure_us = min(until_us, self._unsure_us.get(mine.queue, NEVER_US))
                    if since_us < each.asked_us and each.told_us < sure_us:
                        yield f"{each} of {other} overtook what had come back, from {since_us} to {until_us}: {life}"

    def _check_ready(self) -> Iterator[str]:
        """Checks that no consumer gets an empty response or a lower priority while a message is certainly ready."""
        looks: dict[str, list[tuple[int, int, int, object]]] = defaultdict(list)
        for look in self._record.looks:
            looks[look.queue].append((look.asked_us, look.told_us, -1, look))
        for taken in (*self._record.deliveries, *self._record.pops):
            sent = self._record.sent.get(taken.name)
            if sent is not None:
                looks[taken.queue].append((taken.asked_us, taken.told_us, sent.priority, taken))
        ready = defaultdict(list)
        for life in self._lives.values():
            for since_us, until_us, priority in (*self._times_new(life), *self._times_returned(life)):
                ready[life.queue, priority].append((since_us, until_us, life))
        for (queue, priority), times in ready.items():
            times.sort(key=lambda each: each[0])
            # For each prefix of `times`, the interval that ends last.
            longest = list(accumulate(times, partial(max, key=lambda each: each[1])))
            begins = [each[0] for each in times]
            unsure_us = self._unsure_us.get(queue, NEVER_US)
            for asked_us, told_us, found, what in looks[queue]:
                count = bisect_left(begins, asked_us)
                if found < priority and count and told_us < min(longest[count - 1][1], unsure_us):
                    since_us, until_us, life = longest[count - 1]
                    yield f"{what} though a message was there from {since_us} until {until_us}: {life}"

    def _times_new(self, life: MessageHistory) -> Iterator[tuple[int, int, int]]:
        """Yields (start, end, priority) for the interval in which the message was ready before its first delivery.
        The interval is certain only if no deq had an unknown outcome."""
        sent, taken = life.sent, life.taken
        if sent is None or sent.told_us is None or sent.delay_s or not taken or taken[0].number != 1 or sent.group:
            return
        if not self._redriven(sent.queue, sent.asked_us, taken[0].told_us):
            yield sent.told_us, min(taken[0].asked_us, _gone_us(sent)), sent.priority

    def _times_returned(self, life: MessageHistory) -> Iterator[tuple[int, int, int]]:
        """Like `_times_new`, for each interval after a nack."""
        sent, taken = life.sent, life.taken
        if sent is None or sent.group:
            return
        following = dict(pairwise(range(len(taken))))
        places = {each.receipt: place for place, each in enumerate(life.deliveries)}
        for ending in life.endings:
            if ending.kind != "nack" or ending.state != "ready" or ending.told_us is None:
                continue
            place = following.get(places.get(ending.receipt, -1))
            if place is None or taken[place].number != taken[place - 1].number + 1:
                continue
            if not self._redriven(sent.queue, ending.asked_us, taken[place].told_us):
                yield ending.told_us, min(taken[place].asked_us, _gone_us(sent)), sent.priority

    def _check_stats(self) -> Iterator[str]:
        """Checks that the counters of each queue are within the bounds that the history allows."""
        record = self._record
        if not record.is_drained:
            return
        for queue, stats in record.stats.items():
            sent = [each for each in record.sent.values() if each.queue == queue]
            lives = [each for each in self._lives.values() if each.queue == queue]
            endings = [ending for each in lives for ending in each.endings if ending.kind == "ack"]
            pops = sum(len(each.pops) for each in lives)
            deliveries = sum(len(each.deliveries) for each in lives)
            unsure = sum(each.queue == queue and each.kind == "pop" for each in record.untold)
            sure_acks = sum(each.ok is True for each in endings) + pops
            bounds = {
                "enqueued_total": (len(lives), sum(not each.not_done for each in sent)),
                "acknowledged_total": (sure_acks, sure_acks + sum(each.ok is None for each in endings) + unsure),
                "delivered_total": (deliveries + pops, NEVER_US),
                "expired_total": (0, sum(each.ttl_s is not None for each in sent)),
                "purged_total": (
                    sum(any(cancel.state == "cancelled" for cancel in each.cancels) for each in lives),
                    sum(each.may_be_cancelled for each in lives),
                ),
                "dead_dropped_total": (0, 0),
            }
            for name, (least, most) in bounds.items():
                if not least <= stats[name] <= most:
                    yield f"{queue} counted {name} {stats[name]}, and it is from {least} to {most}"
            ended = stats["acknowledged_total"] + stats["expired_total"] + stats["purged_total"]
            if stats["enqueued_total"] != ended:
                yield f"{queue} is empty, and its counters do not add up: {stats}"


def _gone_us(sent: Sent) -> int:
    """Returns the earliest time at which the message can expire."""
    return NEVER_US if sent.ttl_s is None else sent.asked_us + certain_us(sent.ttl_s)


def _out_until(delivery: Delivery, endings: list[Ending]) -> tuple[int, str]:
    """Returns the time until which a delivery was certainly in flight, and a violation or "". A violation is a
    request that was rejected while the delivery was in flight, or accepted after the delivery ended."""
    until_us = delivery.asked_us + certain_us(delivery.visibility_s)
    #: A request with an unknown outcome may take effect at any time.
    at_most_us = NEVER_US
    complaint = ""
    is_over = False
    for ending in endings:
        new_us = ending.asked_us
        if ending.kind == "extend":
            new_us += certain_us(ending.visibility_s)
        if ending.ok is None or ending.told_us is None:
            at_most_us = min(at_most_us, new_us)
            continue
        if not ending.ok and not is_over and ending.told_us < min(until_us, at_most_us):
            complaint = f"{ending} was refused though {delivery} was out until {min(until_us, at_most_us)}"
        if ending.ok and is_over:
            complaint = f"{ending} was taken though {delivery} had ended"
        is_over = is_over or not ending.ok or ending.kind != "extend"
        until_us = new_us if ending.ok else min(until_us, ending.told_us)
    return min(until_us, at_most_us), complaint
