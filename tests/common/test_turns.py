"""common/loop_budget.py: work takes turns."""

import asyncio

from mufakat_server.common.loop_budget import Turns


async def test_so_much_begins_in_one_turn_of_the_loop_in_the_order_in_which_it_came() -> None:
    turns, begun, turn = Turns(100), [], 0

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
    # All is at rest: what comes later begins at once.
    await asyncio.sleep(0)
    await asyncio.wait_for(turns.wait(1_000), 1)
