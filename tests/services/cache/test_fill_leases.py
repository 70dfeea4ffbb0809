"""Tests the limits and sharing of fill leases, which give one caller the right to compute an absent value."""

from itertools import permutations

from mufakat_server.services.cache.replicated.commands import Fill, Invalidate, Put, RenewLeases, ReturnLeases
from mufakat_server.services.cache.replicated.tables import fill_leases
from tests.services.cache.tools import Log


def ask(
    key: str = "k", *, asker: str = "node1:boot", lease_ms: int = 1000, claim: str | None = "", beside: bool = False
) -> Fill:
    return Fill(key, "node1", lease_ms, asker, claim, beside)


def test_forgotten_invalidation_counts_for_every_tag(monkeypatch):
    """The history of invalidations is bounded, so the state machine assumes the worst for older leases.
    A snapshot keeps this assumption."""
    monkeypatch.setattr(fill_leases, "INVALIDATED_MAX", 3)
    log = Log()
    old = log.apply(ask("old"))["lease"]
    for number in range(4):
        log.apply(Invalidate(f"t{number}"))
    new = log.apply(ask("new"))["lease"]
    log = log.restored()

    assert log.apply(Put("old", b"1", "node1", tags=("other",), lease=old))["reason"] == "lease_lost"
    assert log.apply(Put("new", b"1", "node1", tags=("other",), lease=new))["ok"]


def test_waiters_are_notified_of_a_lease_expiry_without_a_command():
    log = Log()
    log.apply(ask())

    log.advance(log.machine.next_due_ms() - log.time_ms)

    assert log.ended() == ["k"]
    assert (log.machine.next_due_ms(), log.machine.store.statistics().fill_leases) == (None, 0)


def test_renewal_keeps_earlier_invalidations_and_revives_no_lease():
    log = Log()
    kept, ended = (log.apply(ask(key))["lease"] for key in "ke")
    log.apply(Invalidate("t"))
    log.apply(RenewLeases((("k", kept), ("e", kept)), 5_000))
    log.advance(2_000)
    log.apply(RenewLeases((("e", ended),), 5_000))

    assert (log.machine.store.lease_token("k"), log.machine.store.lease_token("e")) == (kept, None)
    assert log.apply(Put("k", b"1", "node1", tags=("t",), lease=kept))["reason"] == "lease_lost"


def test_renewed_leases_end_in_the_same_order_after_a_snapshot():
    """One entry removes a limited number of leases, so their order is a part of the replicated state."""
    log = Log()
    leases = [(key, log.apply(ask(key))["lease"]) for key in "abc"]
    log.apply(RenewLeases(tuple(reversed(leases)), 5_000))

    for replica in (log.restored(), log):
        replica.advance(6_000)
        assert replica.ended() == ["c", "b", "a"]


def test_lease_granted_to_several_nodes_ends_when_all_return_it():
    """No node knows which node's response reached the client."""
    for order in permutations((1, 2, 3)):
        log = Log()
        for number in (1, 2, 3):
            log.apply(ask(asker=f"node{number}:boot", claim="c", beside=True))
        for position, told in enumerate(order, 1):
            # Return the lease twice, as a node does after an unknown outcome.
            for _ in range(2):
                log.apply(ReturnLeases((("k", 1, told),)))

            assert log.machine.store.lease_token("k") == (1 if position < 3 else None), order


def test_node_must_return_the_latest_grant_of_a_lease():
    log = Log()
    for asker in ("node1:boot", "node2:boot", "node1:boot"):
        log.apply(ask(asker=asker, claim="c", beside=True))
    log.apply(ReturnLeases((("k", 1, 1),)))
    log = log.restored()

    lease = log.machine.store.fill_lease("k")
    assert [lease.grant_index_of(f"{node}:boot") for node in ("node1", "node2", "node3")] == [3, 2, None]
    log.apply(ReturnLeases((("k", 1, 3),)))
    assert log.machine.store.fill_leases_of("node2:boot") == [log.machine.store.fill_lease("k")]
    assert log.machine.store.fill_leases_of("node1:boot") == []


def test_number_of_nodes_per_lease_is_limited(monkeypatch):
    """This bounds the size of a lease record. A node that already has the lease can still get it again."""
    monkeypatch.setattr(fill_leases, "EXTRA_GRANTS_MAX", 1)
    log = Log()
    told = [log.apply(ask(asker=f"node{each}:boot", claim="c", beside=True)) for each in (1, 2, 3, 1)]

    assert ["lease" in answer for answer in told] == [True, True, False, True]
    assert "filling" in told[2]
