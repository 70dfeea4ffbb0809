"""Tests that `ack`, `nack` and `reject` report their true effect, also after an earlier call has failed."""

from contextlib import suppress

import pytest

import mufakat
from tests.helpers import eventually
from tests.library.scripted import NO_LEADER, STALE, concurrently, first_of, given, scripted

#: The delay is longer than the timeout of a call, so the call fails at once.
FULL = (429, {"reason": "quota", "detail": "The queue is full.", "retry_after_s": 60})


@pytest.mark.parametrize("response", [FULL, pytest.param(NO_LEADER, marks=pytest.mark.long)])
async def test_ack_whose_follow_up_was_not_sent_leaves_the_message_to_the_program(response):
    async with scripted(queue_deq=given(), queue_ack=response) as (client, node):
        message = await client.queue("q").take()
        with pytest.raises((mufakat.Overloaded, mufakat.Unavailable)):
            await message.ack(then=[client.queue("next").draft(2)])
        node.asked.clear()

        assert not message.has_ended
        assert await message.nack(600)

    assert [("queue.nack", 600)] == [(each.operation, each.body["delay"]) for each in node.asked]


async def test_message_is_extended_until_its_follow_up_fits():
    async with scripted(queue_deq=given(), queue_ack=None) as (client, node):
        then = [client.queue("next").draft(2)]
        async with await client.queue("q", visibility=0.06).take() as message:
            async with concurrently(message.ack(then=then)) as acking:
                await node.wait_asked("queue.extend", 2)
                await node.of("queue.ack")[0].answer(FULL[0], **FULL[1])
                with pytest.raises(mufakat.Overloaded):
                    await acking
            await node.wait_asked("queue.extend", len(node.of("queue.extend")) + 5)
            node.script["queue_ack"] = {}

            assert await message.ack(then=then)

    assert (2, []) == (len(node.of("queue.ack")), node.of("queue.nack"))


async def test_block_that_ignores_a_full_queue_does_not_lose_the_follow_up():
    async with scripted(queue_deq=given(), queue_ack=FULL) as (client, node), await client.queue("q").take() as taken:
        with suppress(mufakat.Overloaded):
            await taken.ack(then=[client.queue("next").draft(2)])

    assert 1 == len(node.of("queue.ack"))
    assert ["Overloaded: The queue is full."] == node.values_of("queue.nack", "reason")


async def test_loop_that_ignores_a_full_queue_is_not_blocked_forever():
    async with scripted(queue_ack=FULL) as (client, node):
        message = await first_of(client.queue("q", visibility=0.06).consume(), node, 1)
        with suppress(mufakat.Overloaded):
            await message.ack(then=[client.queue("next").draft(2)])

        assert ["Overloaded: The queue is full."] == await eventually(lambda: node.values_of("queue.nack", "reason"))


@pytest.mark.parametrize(("response", "result"), [({}, True), (STALE, False)])
async def test_nack_replaces_an_ack_with_an_unknown_outcome(response, result):
    async with scripted(queue_deq=given(), queue_ack=None, queue_nack=response) as (client, node):
        message = await client.queue("q").take()
        async with concurrently(message.ack(then=[client.queue("next").draft(2)])):
            await node.wait_asked("queue.ack")

        assert result == await message.nack(600)
        assert [600] == node.values_of("queue.nack", "delay")


@pytest.mark.parametrize(("response", "result"), [({}, True), (STALE, False)])
async def test_settled_message_repeats_its_result_and_refuses_other_requests(response, result):
    async with scripted(queue_deq=given(), queue_ack=response) as (client, _):
        message = await client.queue("q").take()

        assert [result, result] == [await message.ack(), await message.ack()]
        assert not await message.nack()
        assert not await message.ack(then=[client.queue("next").draft(2)])


@pytest.mark.parametrize(("response", "result"), [({}, True), (STALE, False)])
async def test_repeated_ack_waits_for_the_result_of_the_background_retry(response, result):
    async with scripted(queue_deq=given(), queue_ack=None) as (client, node):
        message, then = await client.queue("q").take(), [client.queue("next").draft(2)]
        async with concurrently(message.ack(then=then)):
            await node.wait_asked("queue.ack")
            node.script["queue_ack"] = response

        assert result == await message.ack(then=then)
