"""Tests `CLIENT TRACKING ON REDIRECT id` with tokens."""

import pytest

from tests.access.tools import CLIENT, LIMITED, OTHER, OWN

pytestmark = [pytest.mark.cluster, pytest.mark.long]


async def test_invalidations_go_only_to_a_client_with_the_same_token(site):
    owner, limited, target = await site.redis(CLIENT), await site.redis(LIMITED), await site.redis(LIMITED)
    track = "client", "tracking", "on", "bcast", "redirect", await target("client", "id")
    await target("subscribe", "__redis__:invalidate")

    assert (await owner(*track)).startswith("ERR The client ID")
    assert await limited(*track) == "OK"
    await owner("publish", "__redis__:invalidate", "forged")
    await owner("mset", f"{OTHER}redirected", 1, f"{OWN}redirected", 1)
    assert await target.heard() == [b"message", b"__redis__:invalidate", [f"{OWN}redirected".encode()]]
