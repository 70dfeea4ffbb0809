"""Tests the idempotency keys of tokens whose default name, such as `client-2`, changes with their position."""

from contextlib import nullcontext
from dataclasses import replace
from unittest.mock import patch

import pytest

from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.replicated.key_archive import KEEP_MS
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.queue.replicated.model.commands import Enqueue
from tests.access.teams import OLD, TWIN, A, B, Teams, headers, replayed, serving_teams
from tests.services.log import Log


@pytest.fixture
async def teams():
    async with serving_teams("queue") as teams:
        yield teams


def as_in_version_9():
    """Makes the nodes store each key under the token's name, as in the data of earlier releases."""
    return patch.object(Call, "_outdated_key", lambda call, token, _: f"{token.name}\1{call.given_key}")


@pytest.mark.parametrize("change", [Teams.reload, Teams.restart])
@pytest.mark.parametrize("lines", [[B], [TWIN, A, B], [A, f"{B} prefix=c:"]], ids=["revoked", "added", "new prefix"])
async def test_retry_is_recognized_after_a_change_of_the_tokens(teams, change, lines):
    teams.upgrade()
    first = await teams.push("b")

    change(teams, *lines)

    assert replayed(first) == await teams.push("b", node="node2")
    assert "idempotency_key_reused" == (await teams.push("b", payload=2, status=422))["reason"]


@pytest.mark.parametrize("version", [OLD, KNOWN])
async def test_token_does_not_inherit_the_keys_of_the_token_that_had_its_name(teams, version):
    teams.log.apply(RaiseVersion(version))
    with as_in_version_9() if version == OLD else nullcontext():
        await teams.push("a", queue="a:jobs")
    teams.upgrade()

    teams.reload(B)

    assert "replayed" not in await teams.push("b")


@pytest.mark.parametrize("other", [TWIN, f"{TWIN} name=client"])
async def test_tokens_with_the_same_rights_do_not_share_results(teams, other):
    teams.upgrade()
    teams.restart(B, other)
    first = await teams.push("b")

    teams.reload(other)

    assert first["msg_id"] != (await teams.push("twin"))["msg_id"]


@pytest.mark.parametrize("name", ["shop", "client", "client-2"])
async def test_tokens_with_the_same_given_name_share_their_keys_for_a_rotation(teams, name):
    teams.restart(f"{B} name={name}", f"{TWIN} name={name}")
    with as_in_version_9():
        before = await teams.push("b", "before")
    teams.upgrade()
    after = await teams.push("b", "after")

    assert [replayed(before), replayed(after)] == [await teams.push("twin", key) for key in ("before", "after")]


@pytest.mark.parametrize("lines", [[A, B], [B]], ids=["same tokens", "revoked"])
@pytest.mark.parametrize("is_archived", [False, True])
async def test_key_from_before_the_upgrade_is_recognized_until_it_expires(teams, lines, is_archived):
    if is_archived:
        teams.log.apply(SetLimits((("idempotency_keys_max", 1),)))
    with as_in_version_9():
        first = await teams.push("b")
        await teams.push("b", "another key")
    assert teams.keys[-2] == "client-2\1k"

    teams.upgrade()
    teams.reload(*lines)

    assert replayed(first) == await teams.push("b", node="node2")
    teams.log.advance(KEEP_MS)
    second = await teams.push("b")
    assert first["msg_id"] != second["msg_id"] and replayed(second) == await teams.push("b")


@pytest.mark.parametrize(
    ("version", "reasons"), [(OLD, [None, "idempotency_key_reused"]), (KNOWN, ["outdated_key", "outdated_key"])]
)
def test_log_stores_keys_under_default_names_only_in_old_versions(version, reasons):
    log = Log("queue")
    log(RaiseVersion(OLD))
    log(Enqueue("q", b"1"), "client-2\1old")
    log(RaiseVersion(version))

    assert reasons == [log(Enqueue("q", b"2"), f"client-2\1{key}").get("reason") for key in ("new", "old")]
    assert log.restored()(Enqueue("q", b"1"), "client-2\1old")["replayed"]


def test_key_that_only_resembles_a_default_name_is_stored():
    log = Log("queue")
    log(RaiseVersion(KNOWN))

    for key in ("client-2", "clients\1k", "client-2a\1k", "my-client\1k"):
        assert log(Enqueue("q", b"1"), key)["ok"]


async def test_log_reveals_nothing_about_a_token_without_the_cluster_secret(teams):
    teams.upgrade()
    context = teams.cluster.hosts["node2"]
    context.settings = replace(context.settings, cluster_secret="the secret of another cluster")

    for node in ("node1", "node2"):
        await teams.push("b", node=node)

    assert teams.keys[-1] != teams.keys[-2] and "secret" not in teams.keys[-1]


@pytest.mark.parametrize("version", [OLD, KNOWN])
async def test_retry_gets_its_fill_lease(version):
    async with serving_teams("cache") as teams:
        teams.log.apply(RaiseVersion(version))

        async def lease(team):
            path = "/cache/read?key=b:page&lease_ttl=60"
            async with teams.cluster.clients["node1"].get(path, headers=headers(team, "k")) as response:
                return (await response.json()).get("lease")

        with as_in_version_9() if version == OLD else nullcontext():
            first = await lease("b")
        teams.upgrade()
        teams.reload(B, A, TWIN)

        assert first is not None and [first, None] == [await lease("b"), await lease("twin")]
