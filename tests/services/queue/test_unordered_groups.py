"""Tests message groups whose concurrency is not 1. `test_delivery_random` covers their rules in general."""

import pytest

from mufakat_server.services.base.replicated.versions import UNORDERED_GROUPS_SINCE
from mufakat_server.services.queue.replicated import machine
from mufakat_server.services.queue.replicated.delivery import group_turns
from mufakat_server.services.queue.replicated.model.commands import (
    Configure,
    ConfigureGroup,
    Dequeue,
    Enqueue,
    Nack,
    Pop,
)

HOUR_MS = 3_600_000


def fill(queue, groups, priority=0):
    for group in groups:
        queue(Enqueue("q", b"1", priority, group=group))


def taken(queue, count=100):
    return [int(each["msg_id"]) for each in queue(Dequeue("q", count, 10 * HOUR_MS))["messages"]]


def popped(queue):
    return [int(each) for each in iter(lambda: queue(Pop("q")).get("msg_id"), None)]


@pytest.mark.parametrize(("exception", "expected"), [(None, [3, 4]), (1, [])])
def test_only_running_jobs_take_places(queue, exception, expected):
    queue(Configure("q", group_concurrency=2))
    queue(ConfigureGroup("q", "a", exception))
    fill(queue, "aaaaa")

    for message_id in taken(queue):
        queue(Nack(message_id, delay_ms=HOUR_MS))

    assert taken(queue) == expected


def test_retry_takes_the_turn_of_its_group(queue):
    queue(Configure("q", group_concurrency=0))
    fill(queue, "aaa")
    failed = taken(queue)
    fill(queue, "bba")

    for message_id in failed:
        queue(Nack(message_id))

    assert popped(queue) == [4, 1, 5, 2, 3, 6]


def test_urgent_job_passes_the_backlog_of_its_group(queue):
    queue(Configure("q", group_concurrency=3))
    fill(queue, "aa")
    fill(queue, "bb", 5)

    fill(queue, "a", 9)

    assert popped(queue) == [5, 3, 4, 1, 2]


@pytest.mark.parametrize("by_exception", [False, True])
def test_change_back_to_1_restores_the_order_before_its_steps_reach_a_group(queue, monkeypatch, by_exception):
    monkeypatch.setattr(group_turns, "RECHECKED_PER_ENTRY_MAX", 1)
    queue(Configure("q", group_concurrency=3))
    queue(ConfigureGroup("q", "x", paused=True))
    fill(queue, "x" * 9)
    for priority in (0, 5, 0, 9):
        fill(queue, "a", priority)

    queue(ConfigureGroup("q", "a", 1) if by_exception else Configure("q", group_concurrency=1))

    assert popped(queue.restored()) == popped(queue) == [10, 11, 12, 13]


def test_change_back_to_1_waits_for_the_retries(queue):
    queue(Configure("q", group_concurrency=3))
    fill(queue, "aa")
    queue(Nack(*taken(queue, 1), delay_ms=HOUR_MS))

    queue(Configure("q", group_concurrency=1))

    assert popped(queue) == []
    queue.advance(HOUR_MS)
    assert popped(queue) == [1, 2]


def test_raise_converts_a_backlog_in_bounded_steps(queue, monkeypatch):
    monkeypatch.setattr(machine, "DUE_ALONE_MAX", 2)
    queue.version = UNORDERED_GROUPS_SINCE - 1
    queue(Configure("q", group_concurrency=2))
    fill(queue, "abcde" * 3)
    for message_id in taken(queue):
        queue(Nack(message_id, delay_ms=HOUR_MS))

    queue.raise_to(UNORDERED_GROUPS_SINCE)
    steps = [queue.machine.store.dispatcher.deliverable("q")]
    while queue.machine.next_due_ms() <= queue.time_ms:
        queue = queue.restored()
        queue.advance(0)
        steps.append(queue.machine.store.dispatcher.deliverable("q"))

    assert steps == [0, 2, 4, 5]
