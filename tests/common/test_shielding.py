"""Tests `shield`, which replaces `asyncio.shield`."""

import asyncio

import pytest

from mufakat_server.common.shielding import shield


async def test_the_waiter_gets_the_result_the_error_or_the_cancellation():
    inner = [asyncio.Future() for _ in range(3)]
    outer = [shield(each) for each in inner]
    error = ValueError()

    inner[0].set_result(7)
    inner[1].set_exception(error)
    inner[2].cancel()
    await asyncio.wait(outer)

    assert (outer[0].result(), outer[1].exception(), outer[2].cancelled()) == (7, error, True)
    assert await shield(inner[0]) == 7


@pytest.mark.parametrize("turns", [0, 1], ids=["in the same turn", "later"])
async def test_a_failure_after_the_waiter_has_left_is_not_logged(turns):
    logged = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: logged.append(context))
    inner = asyncio.Future()
    staying = shield(inner)

    shield(inner).cancel()
    for _ in range(turns):
        await asyncio.sleep(0)
    inner.set_exception(ValueError())

    with pytest.raises(ValueError):
        await staying
    assert logged == []
