"""Tests `Client.lock` with `slots`, which makes the lock a semaphore."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

import mufakat.sync

MUFAKAT = str(Path(sys.executable).with_name("mufakat"))


async def test_slots_limit_the_number_of_concurrent_holders(mk, other, key):
    running, most = 0, 0

    async def work(client: mufakat.Client, take: int) -> None:
        nonlocal running, most
        async with client.lock(key, slots=3, take=take):
            running += take
            most = max(most, running)
            await asyncio.sleep(0.01)
            running -= take

    await asyncio.gather(*(work(client, take) for client in (mk, other) for take in (1, 1, 2, 1, 3, 1)))

    assert most == 3


async def test_timeout_names_the_holders_of_the_slots(mk, other, key):
    async with mk.lock(key, slots=1):
        with pytest.raises(mufakat.LockTimeout, match="is held by test-"):
            await other.lock(key, slots=1, wait=0).acquire()


async def test_sync_client_acquires_slots(node, key):
    def work() -> list[str]:
        with mufakat.sync.connect(node) as client, client.lock(key, slots=2):
            asked = client.ask("lock.status", {"key": key}, changes=False)
            return [each["slots"] for each in asked["holders"]]

    assert await asyncio.to_thread(work) == [2]


@pytest.mark.parametrize(
    "asked",
    [{"take": 2}, {"slots": 0}, {"slots": 2, "take": 3}, {"slots": 2, "take": 0}, {"slots": 2, "shared": True}],
)
async def test_invalid_slots_are_rejected_immediately(mk, key, asked):
    with pytest.raises(ValueError, match="`slots`"):
        mk.lock(key, **asked)


@pytest.mark.cluster
def test_cli_acquires_and_shows_slots(node, key):
    def call(*words: str) -> subprocess.CompletedProcess[str]:
        environ = {**os.environ, "MUFAKAT_NODES": node}
        return subprocess.run([MUFAKAT, "lock", *words], env=environ, capture_output=True, text=True, check=False)

    call("acquire", key, "--slots", "3", "--take", "2")

    assert "2 of 3 slots" in call("status", key).stdout
    assert call("run", "--slots", "3", key, "--", "echo", "one is left").stdout == "one is left\n"
    assert call("run", "--wait", "0", "--slots", "3", "--take", "2", key, "--", "echo", "no").returncode == 124
    assert call("run", "--also", f"{key}2", f"{key}1", "--", "echo", "both").stdout == "both\n"
    assert call("run", "--also", f"{key}1", "--wait", "0", "--", key, "echo", "no").returncode == 124
    assert "must be from 1 to `slots`" in call("run", "--take", "2", key, "--", "echo", "no").stderr


async def test_different_slot_count_is_explained_in_the_error(mk, other, key):
    async with mk.lock(key, slots=3):
        for wait in (0, 0.05):
            with pytest.raises(mufakat.LockTimeout, match="held with 3 `slots`, and you asked with 5"):
                await other.lock(key, slots=5, wait=wait).acquire()
