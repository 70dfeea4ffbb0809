"""Tests that `lock.renew_many` has the effect of one renewal for each hold."""

import pytest

from mufakat_server.services.lock.replicated.commands import Acquire, RenewMany
from tests.services.lock.driver import Driver

KEY = {"Idempotency-Key": "k"}


@pytest.fixture
async def held(cluster):
    """Returns the fields that identify three holds, which expire in 10 s."""
    holds = [{"key": key, "client_id": f"owner of {key}"} for key in "abc"]
    return [each | {"token": (await cluster.post("/lock/acquire", each | {"ttl": 10}))["token"]} for each in holds]


async def valid(cluster, holds):
    bodies = [{"key": each["key"], "token": each["token"]} for each in holds]
    return [(await cluster.post("/lock/validate", body))["ok"] for body in bodies]


async def test_all_holds_get_the_new_ttl(cluster, held):
    assert await cluster.post("/lock/renew_many", {"locks": held, "ttl": 30}) == {"ok": True, "renewed": [True] * 3}

    cluster.log.advance(29_999)
    assert await valid(cluster, held) == [True] * 3
    cluster.log.advance(1)
    assert await valid(cluster, held) == [False] * 3


@pytest.mark.parametrize("wrong", [{"key": "a"}, {"client_id": "owner of a"}, {"token": 1}, {"token": 99}])
async def test_a_wrong_hold_does_not_stop_the_others(cluster, held, wrong):
    body = {"locks": [held[0], held[1] | wrong, held[2]], "ttl": 30}

    answer = await cluster.post("/lock/renew_many", body, headers=KEY)

    assert answer == {"ok": False, "reason": "not_held", "renewed": [True, False, True]}
    cluster.log.advance(10_000)
    assert await valid(cluster, held) == [True, False, True]


async def test_a_retry_does_not_report_a_hold_that_has_ended(cluster, held):
    body = {"locks": held, "ttl": 30}
    await cluster.post("/lock/renew_many", body, headers=KEY)
    await cluster.post("/lock/release", held[0])

    assert (await cluster.post("/lock/renew_many", body, headers=KEY))["renewed"] == [False, True, True]


def test_an_expired_hold_is_not_renewed_although_the_sweep_has_not_reached_it():
    log, names = Driver(), [str(number) for number in range(1_000)]
    holds = tuple((name, name, log.apply(Acquire(name, name, ttl_ms=5))["token"]) for name in names)

    result = log.apply(RenewMany(holds, 60_000), 5)

    assert log.machine.statistics().holds > 0
    assert not any(result["renewed"])
