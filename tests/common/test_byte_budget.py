"""A byte budget admits its waiters in order, and loses no bytes when one is cancelled."""

import asyncio

import pytest

from mufakat_server.common.byte_budget import ByteBudget


async def waiting(budget, *sizes):
    tasks = [asyncio.create_task(budget.take(size)) for size in sizes]
    await asyncio.sleep(0)
    return tasks


async def test_a_size_above_the_budget_runs_alone_and_is_not_overtaken():
    budget = ByteBudget(10)
    _, large, small = await waiting(budget, 5, 20, 1)
    assert not budget.try_take(1)

    budget.release(5)
    await large
    assert budget.used == 20

    budget.release(20)
    await small
    assert budget.used == 1


@pytest.mark.parametrize("released", [0, 5], ids=["while waiting", "just admitted"])
async def test_a_cancelled_waiter_makes_room_for_the_next(released):
    budget = ByteBudget(10)
    _, cancelled, following = await waiting(budget, 5, 10, 1)

    cancelled.cancel()
    budget.release(released)
    await following

    assert budget.used == 6 - released
