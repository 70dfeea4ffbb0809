"""Tests the value of a hold, and `lock.watch` in the library and the CLI."""

import asyncio
import json
from contextlib import aclosing

import pytest

import mufakat
import mufakat.sync


async def test_watch_reports_each_change_of_the_holders(mk, other, key):
    async def lead(address):
        async with other.lock(key, value=address).lead():
            pass

    async with aclosing(mk.lock(key).watch()) as changes:
        assert await anext(changes) == []
        held = await other.lock(key, value="10.0.0.1:80").acquire()
        second = asyncio.create_task(lead("10.0.0.2:80"))
        while not (await other.ask("lock.status", {"key": key}, changes=False))["waiters"]:
            pass
        await held.release()
        await second
        await other.ask("lock.acquire", {"key": key, "client_id": "expires", "ttl": 0.01, "mode": "S"})

        assert await anext(changes) == [mufakat.LockHolder(held.owner, "exclusive", held.token, "10.0.0.1:80")]
        later = [[each.value for each in await anext(changes)] for _ in range(4)]
        assert later == [["10.0.0.2:80"], [], [""], []]


async def test_value_is_limited_in_bytes(mk, key):
    with pytest.raises(mufakat.Refused, match="4098 bytes"):
        await mk.lock(key, value="é" * 2049).acquire()


def test_sync_client_and_cli_show_the_value(node, cli, key):
    token = int(cli("lock", "acquire", key, "--owner", "ann", "--value", "a:1").stdout)

    with mufakat.sync.connect(node) as client:
        assert next(client.lock(key).watch()) == [mufakat.LockHolder("ann", "exclusive", token, "a:1")]
    assert cli("lock", "watch", key, "--count", "1").stdout == f"ann (token {token}): a:1\n"
    assert json.loads(cli("lock", "watch", key, "--count", "1", "--json").stdout)["holders"][0]["value"] == "a:1"
    assert "Value of ann: a:1" in cli("lock", "status", key).stdout
