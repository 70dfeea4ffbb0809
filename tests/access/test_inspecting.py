"""Tests that the largest keys and the slow log show a token with prefixes nothing of other teams."""

import pytest

from tests.access.tools import ADMIN, LIMITED, OTHER, OWN, User

pytestmark = [pytest.mark.cluster, pytest.mark.long]


async def test_largest_keys_are_those_of_the_token_in_every_database(site):
    admin = await site.redis(ADMIN)
    sizes = {f"{OTHER}huge": 900_000, f"{OWN}huge": 800_000}
    await admin.together(("SELECT", 3), *(("SET", key, "x" * size) for key, size in sizes.items()))

    everything = await site.ask(User("reader"), "cache.largest", limit=2)
    own = await site.ask(LIMITED, "cache.largest")
    foreign = await site.ask(LIMITED, "cache.largest", prefix=f"\x103:{OTHER}")

    await admin("DEL", *sizes)
    assert [each["key"] for each in everything["largest"]] == [f"\x103:{key}" for key in sizes]
    assert own["largest"][0]["key"] == f"\x103:{OWN}huge" and OTHER not in str(own)
    assert (foreign["largest"], foreign["scanned"]) == ([], 0)


async def test_slow_log_has_only_the_commands_of_the_token_and_no_secret(site):
    admin = await site.redis(ADMIN)
    await admin.together(("SLOWLOG", "RESET"), ("CONFIG", "SET", "slowlog-log-slower-than", 0))
    await admin("SET", f"{OTHER}slow", 1)
    await (await site.redis(LIMITED))("SET", f"{OWN}slow", 1)
    await admin("CONFIG", "SET", "slowlog-log-slower-than", 100_000)

    everything, own = [await site.ask(user, "cache.slowlog") for user in (User("reader"), LIMITED)]

    assert f"{OTHER}slow" in str(everything) and LIMITED.secret not in str(everything)
    assert own["commands"][0]["words"] == ["SET", f"{OWN}slow", "1"]
    assert {each["user"] for each in own["commands"]} == {LIMITED.name} and own["count"] == len(own["commands"])
