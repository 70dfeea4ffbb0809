"""Tests `Queue.move` in a simulated cluster while the leader changes."""

import asyncio

import pytest

import mufakat
from mufakat.testing import simulated_cluster

COUNT, PER_SECOND = 60, 10


def test_move_continues_under_a_new_leader():
    """The move keeps its rate, and each message arrives once and in order."""

    async def story() -> tuple[mufakat.Move, list[int], float]:
        async with mufakat.connect(nodes.addresses) as mk:
            letters, jobs = mk.queue("letters"), mk.queue("jobs")
            await letters.send_many(range(COUNT))
            move_id = await letters.move("jobs", per_second=PER_SECOND)
            with pytest.raises(mufakat.Refused, match=f"The move {move_id} from `letters` is still running"):
                await letters.move()
            began_s = asyncio.get_running_loop().time()
            came: list[int] = []
            async for message in jobs.consume():
                came.append(message.payload)
                await message.ack()
                if len(came) == COUNT // 3:
                    await nodes.kill_leader("queue")
                if len(came) == COUNT:
                    break
            took_s = asyncio.get_running_loop().time() - began_s
            (move,) = await letters.moves()
            assert not await letters.cancel_move(move.id)
            return move, came, took_s

    with simulated_cluster() as nodes:
        move, came, took_s = nodes.run(story())
    assert (move.state, move.count, move.moved, move.to) == ("completed", COUNT, COUNT, "jobs")
    assert came == [*range(COUNT)]
    assert COUNT / PER_SECOND - 1 < took_s < COUNT / PER_SECOND + 5
