"""Tests `LoopBudget` (common/loop_budget.py), which spreads work over iterations of the event loop."""

import asyncio

from mufakat_server.common.loop_budget import LoopBudget


async def test_each_loop_iteration_admits_a_budget_of_work_in_arrival_order() -> None:
    turns, begun, turn = LoopBudget(100), [], 0

    async def work(number: int) -> None:
        await turns.wait(40)
        begun.append((turn, number))

    tasks = [asyncio.create_task(work(number)) for number in range(10)]
    await asyncio.sleep(0)
    tasks[4].cancel()
    while not all(each.done() for each in tasks):
        turn += 1
        await asyncio.sleep(0)

    by_turn = [[number for at, number in begun if at == each] for each in range(turn + 1)]
    assert [numbers for numbers in by_turn if numbers] == [[0, 1, 2], [3, 5, 6], [7, 8, 9]]
    # Once the wait list is empty, new work starts immediately.
    await asyncio.sleep(0)
    await asyncio.wait_for(turns.wait(1_000), 1)
