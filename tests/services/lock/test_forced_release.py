"""Tests that a forced release with `max_token` ends only the holds that its caller has seen."""

import random

import pytest

from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.lock.replicated.commands import ForceRelease
from tests.services.lock.driver import Driver, copied, everything

KINDS = {"exclusive": {}, "shared": {"mode": "S"}, "semaphore": {"mode": "S", "slots": 3}}


def tokens_of(driver):
    return {each["token"] for each in driver.machine.status("k")["holders"]}


def churn(driver, choices, kind):
    for _ in range(choices.randrange(6)):
        owner = choices.choice("abcde")
        if choices.random() < 0.6:
            driver.acquire(owner, wait_ms=choices.choice((0, 60_000)), **kind)
        else:
            driver.release(owner)


@pytest.mark.parametrize("kind", KINDS)
def test_exactly_the_holds_that_were_shown_end(kind):
    reasons = set()
    for seed in range(60):
        driver, choices = Driver(), random.Random(seed)
        churn(driver, choices, KINDS[kind])
        driver.acquire("a", **KINDS[kind])
        shown, command = tokens_of(driver), ForceRelease("k", None, driver.machine.highest_token("k"))
        churn(driver, choices, KINDS[kind])
        held, twin = tokens_of(driver), Driver(copied(driver.machine))
        twin.index = driver.index

        result = driver.apply(command)

        assert {each["token"] for each in result.get("released", ())} == shown & held
        assert held - shown <= tokens_of(driver)
        assert result.get("reason") == (None if shown & held else "changed" if held else "not_held")
        assert (twin.apply(command), everything(twin.machine)) == (result, everything(driver.machine))
        reasons.add(result.get("reason"))
    assert reasons >= {None, "changed"}


async def test_a_new_owner_keeps_the_lock(cluster):
    cluster.log.apply(RaiseVersion(KNOWN))
    await cluster.post("/lock/acquire", {"key": "k", "client_id": "old"})
    shown = await cluster.get("/lock/status?key=k")
    await cluster.post("/lock/release", {"key": "k", "client_id": "old"})
    new = await cluster.post("/lock/acquire", {"key": "k", "client_id": "new"})

    refused = await cluster.post("/lock/force_release", {"key": "k", "max_token": shown["highest_token"]})
    done = await cluster.post("/lock/force_release", {"key": "k", "max_token": new["token"]})

    assert refused == {"ok": False, "reason": "changed"}
    assert [each["owner"] for each in done["released"]] == ["new"]
    assert (await cluster.get("/lock/status?key=k"))["highest_token"] is None


async def test_a_null_precondition_is_refused(cluster):
    await cluster.post("/lock/acquire", {"key": "k", "client_id": "c"})

    await cluster.post("/lock/force_release", {"key": "k", "max_token": None}, status=400)

    assert (await cluster.get("/lock/status?key=k"))["held"]
