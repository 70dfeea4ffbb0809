"""Tests which roles may turn keyspace notifications on, and which tokens receive them."""

import pytest

from tests.access.tools import ADMIN, CLIENT, LIMITED, LIMITED_ADMIN, OTHER, OWN
from tests.helpers import eventually

pytestmark = [pytest.mark.cluster, pytest.mark.long]

SET = ("CONFIG", "SET", "notify-keyspace-events")


@pytest.fixture
async def admin(site):
    admin = await site.redis(ADMIN)
    yield admin
    await admin(*SET, "")


async def test_only_an_admin_of_the_whole_cluster_changes_the_setting_and_is_audited(site, admin):
    others = [await site.redis(user) for user in (CLIENT, LIMITED_ADMIN)]

    assert [(await each(*SET, "K$")).split()[0] for each in (*others, admin)] == ["NOPERM", "NOPERM", "OK"]
    await eventually(lambda: site.audit_lines()[-1]["result"] == "ok")
    assert site.audit_lines()[-1]["request"]["arguments"] == [*SET[1:], "K$"]


@pytest.mark.parametrize("user", [CLIENT, LIMITED_ADMIN], ids=["client", "admin with prefixes"])
async def test_other_tokens_get_ok_only_for_the_value_in_force(site, admin, user):
    other = await site.redis(user)

    async def accepted():
        replies = {value: await other(*SET, value) for value in ("", "Ex", "Egx", "K$", "K$l", "lK$x")}
        assert {reply.split()[0] for reply in replies.values()} == {"OK", "NOPERM"}
        return [value for value, reply in replies.items() if reply == "OK"]

    assert await accepted() == ["", "Ex"]
    await admin(*SET, "K$l")
    assert await accepted() == ["K$l", "lK$x"]
    assert (await admin("CONFIG", "GET", SET[2]))[1] == b"$lxeK"
    assert (await other("CONFIG", "RESETSTAT")).startswith("NOPERM")


async def test_a_token_with_prefixes_gets_only_the_events_of_its_keys(site, admin):
    subscriber = await site.redis(LIMITED)
    await subscriber("PSUBSCRIBE", "__key*")

    await admin.together((*SET, "KE$"), ("SET", f"{OTHER}event", 1), ("SET", f"{OWN}event", 1))

    assert [(await subscriber.heard())[2:] for _ in range(2)] == [
        [f"__keyspace@0__:{OWN}event".encode(), b"set"],
        [b"__keyevent@0__:set", f"{OWN}event".encode()],
    ]
    await admin("DEL", f"{OTHER}event", f"{OWN}event")
