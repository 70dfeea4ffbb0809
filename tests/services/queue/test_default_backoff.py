"""Tests the delay of a nack without a `delay`, and the `visibility` by which a client recognizes that backoff."""

import pytest

from mufakat_server.services.queue.replicated.model.commands import Dequeue, Enqueue, GiveBack


async def delays_of(served, count, **nack):
    """Fails a new message `count` times, and returns the seconds that each retry waits."""
    await served.ok("enq", {"value": 1})
    delays = []
    for _ in range(count):
        await served.ok("nack", {**await served.delivery(), **nack})
        delayed = (await served.get("peek", state="delayed"))[1]["messages"]
        delays.append(delayed[0]["due_in_s"] if delayed else 0)
        served.node.log.advance(round(delays[-1] * 1000))
    return delays


async def reported(served):
    settings = (await served.get("stats"))[1]["settings"]
    return settings["retry_delay"], settings["retry_delay_max"]


async def test_default_backoff_doubles_up_to_five_minutes(served):
    assert await delays_of(served, 12) == [0, 1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300]
    assert await reported(served) == (None, 300)


@pytest.mark.parametrize(
    ("changes", "nack", "delays", "settings"),
    [
        ([], {"delay": 0}, [0, 0, 0, 0], (None, 300)),
        ([], {"delay": None}, [0, 1, 2, 4], (None, 300)),
        ([], {"delay": 7}, [7, 7, 7, 7], (None, 300)),
        ([], {"unseen": True}, [0, 0, 0, 0], (None, 300)),
        ([{"retry_delay": 5}], {}, [5, 10, 20, 40], (5, 3_600)),
        ([{"retry_delay": 5}], {"delay": 0}, [5, 10, 20, 40], (5, 3_600)),
        ([{"retry_delay": 0}, {"visibility": 9}, {"retry_delay": None}], {}, [0, 0, 0, 0], (0, 3_600)),
        ([{"retry_delay": 0}, {"retry_delay": "default"}], {}, [0, 1, 2, 4], (None, 300)),
        ([{"retry_factor": 100}], {}, [0, 1, 100, 300], (None, 300)),
        ([{"retry_factor": 100, "retry_delay_max": 3_600}], {}, [0, 1, 100, 3_600], (None, 3_600)),
        ([{"retry_delay_max": 0.5}], {}, [0, 0.5, 0.5, 0.5], (None, 0.5)),
        ([{"retry_delay_max": 0.5}, {"retry_delay_max": "default"}], {}, [0, 1, 2, 4], (None, 300)),
    ],
    ids=str,
)
async def test_request_and_settings_choose_the_delay(served, changes, nack, delays, settings):
    for each in changes:
        await served.ok("config", each)

    assert (await delays_of(served, 4, **nack), await reported(served)) == (delays, settings)


async def test_settings_that_are_sent_back_keep_the_default_backoff(served):
    await served.ok("config", (await served.get("stats"))[1]["settings"])

    assert await delays_of(served, 3) == [0, 1, 2]


def test_timeouts_and_disconnects_stay_immediate(queue):
    queue(Enqueue("q", b"1"))
    for number in range(1, 7):
        (message,) = queue(Dequeue("q"))["messages"]
        assert message["delivery"] == number
        if number % 2:
            queue.advance(30_000)
        else:
            queue(GiveBack(((1, message["receipt"]),), seen=True))


async def test_each_delivery_reports_the_visibility_that_applies_to_it(served):
    await served.ok("config", {"queue": "slow", "visibility": 900})
    await served.ok("enq_batch", {"messages": [{"queue": name, "payload": 1} for name in ("slow", "plain") * 2]})

    both = await served.ok("deq", {"queues": ["slow", "plain"], "max": 2})
    chosen = await served.ok("deq", {"queue": "slow", "visibility": 1.5})

    assert {each["queue"]: each["visibility"] for each in both["messages"]} == {"slow": 900, "plain": 30}
    assert chosen["visibility"] == 1.5
