"""Tests who may set the eviction policy with `CONFIG SET`."""

import pytest

from tests.access.tools import ADMIN, CLIENT, LIMITED_ADMIN
from tests.helpers import eventually

pytestmark = [pytest.mark.cluster, pytest.mark.long]


async def test_only_an_admin_of_the_whole_cluster_sets_the_policy_and_is_audited(site):
    words = ("config", "set", "maxmemory-policy", "volatile-first")

    replies = [await (await site.redis(user))(*words) for user in (CLIENT, LIMITED_ADMIN, ADMIN)]

    assert [reply.split()[0] for reply in replies] == ["NOPERM", "NOPERM", "OK"]
    await eventually(lambda: site.audit_lines()[-1]["result"] == "ok")
    assert site.audit_lines()[-1]["request"]["arguments"] == [*words[1:]]
