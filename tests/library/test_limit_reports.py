"""Tests that a node reports each limit in `/admin/limits`, the metrics, `doctor` and the manual."""

from pathlib import Path

import aiohttp

from mufakat_server.services.operations.fixed_limits import FIXED_LIMITS
from tests.library.cli.node_answers import findings_of

MANUAL = Path(__file__).parents[2] / "docs/reference/limits.md"


async def test_every_limit_is_reported_everywhere(other, node):
    response = await other.ask("admin.limits", changes=False)
    async with aiohttp.ClientSession() as session, session.get(f"{node}/metrics") as scraped:
        metrics = await scraped.text()

    for group, fixed in FIXED_LIMITS.items():
        limits = response["groups"][group] | response["fixed"][group]
        assert [each.name for each in fixed if each.usage and limits[each.name]["used"] is None] == []
        for name, limit in limits.items():
            assert f"`{name}`" in MANUAL.read_text("utf-8")
            assert f'mufakat_limit{{group="{group}",limit="{name}"}}' in metrics
            assert (f'mufakat_limit_used{{group="{group}",limit="{name}"}}' in metrics) is (limit["used"] is not None)
            followed = limits.get(limit.get("follows"), limit)
            limit["used"] = followed["used"] = limit["value"]
            found = findings_of({}, {}, [], [], [], {"a": response, "b": response})
            # A limit that follows another limit is full together with it, so `doctor` names only that one.
            is_reported = limit["when_full"] != "evicts" and not limit.get("follows")
            assert sum(f"(limit `{name}`)" in each.what for each in found) == is_reported
            limit["used"] = followed["used"] = 0


async def test_automatic_keys_do_not_displace_a_key_of_the_user(other, key):
    limits = {"idempotency_keys_max": 1, "idempotency_archive_bytes_max": 2_000}
    queue = other.queue(key)
    await other.ask("admin.set_limits", {"group": "queue", "limits": limits})
    try:
        first = await queue.send("charge", key="order-4711")
        for number in range(30):
            await queue.send(number)

        assert await queue.send("charge", key="order-4711") == first
    finally:
        await other.ask("admin.set_limits", {"group": "queue", "limits": dict.fromkeys(limits)})
