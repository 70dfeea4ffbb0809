"""Tests how a node divides its file descriptors, so that clients cannot use them all
(common/system/descriptors.py)."""

import pytest

from mufakat_server.common.system.descriptors import OWN_DESCRIPTORS, divide_limit, raise_limit

resource = pytest.importorskip("resource")


@pytest.mark.parametrize("limit", [150, 256, 1_024, 4_096, 20_000, 1 << 20])
def test_all_quotas_fit_into_the_limit(limit: int) -> None:
    """Clients must be rejected before the descriptors run out, even during a burst of connections."""
    shares = divide_limit(limit, 10_000)

    parts = (shares.clients, shares.spare, shares.peers, shares.relays, shares.backlog)
    assert OWN_DESCRIPTORS + sum(parts) <= limit
    assert min(parts) >= 1


@pytest.mark.parametrize(("limit", "clients"), [(20_000, 10_000), (1_024, 624), (32, 1)])
def test_clients_get_as_much_of_their_quota_as_fits_and_at_least_one(limit: int, clients: int) -> None:
    assert divide_limit(limit, 10_000).clients == clients


def test_the_process_raises_its_soft_limit() -> None:
    """A soft limit of 1,024 is usually a shell default, not the operator's choice."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    soft, hard = min(256, before[0]), before[1]
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))

        assert raise_limit() == resource.getrlimit(resource.RLIMIT_NOFILE)[0] > 256
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)
