"""Tests the limits and sharing of fill leases, which give one caller the right to compute an absent value."""

from itertools import permutations

from mufakat_server.services.cache.replicated import fill_leases
from mufakat_server.services.cache.replicated.commands import Delete, Fill, Invalidate, Put, ReturnLeases
from mufakat_server.services.cache.replicated.machine import CacheMachine
from tests.services.cache.tools import Log, observable


def ask(
    key: str = "k", *, asker: str = "node1:boot", lease_ms: int = 1000, claim: str | None = "", beside: bool = False
) -> Fill:
    return Fill(key, "node1", lease_ms, asker, claim, beside)


def test_forgotten_invalidation_counts_for_every_tag(monkeypatch):
    """The history of invalidations is bounded, so the state machine assumes the worst for older leases."""
    monkeypatch.setattr(fill_leases, "INVALIDATED_MAX", 3)
    log = Log()
    old = log.apply(ask("old"))["lease"]
    for number in range(4):
        log.apply(Invalidate(f"t{number}"))
    new = log.apply(ask("new"))["lease"]

    assert log.apply(Put("old", b"1", "node1", tags=("other",), lease=old))["reason"] == "lease_lost"
    assert log.apply(Put("new", b"1", "node1", tags=("other",), lease=new))["ok"]


def test_invalidation_is_forgotten_when_no_older_lease_remains():
    log = Log()
    for command in (Invalidate("before"), ask("a"), Invalidate("t"), ask("b")):
        log.apply(command)

    assert dict(log.machine._fill_leases._invalidated) == {"t": 3}
    log.apply(Delete("a"))
    assert dict(log.machine._fill_leases._invalidated) == {}


def test_waiters_are_notified_of_a_lease_expiry_without_a_command():
    log = Log()
    log.apply(ask())

    log.advance(log.machine.next_due_ms() - log.time_ms)

    assert log.ended() == ["k"]
    assert (log.machine.next_due_ms(), log.machine.statistics().fill_leases) == (None, 0)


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

            assert log.machine.lease_token("k") == (1 if position < 3 else None), order


def test_node_must_return_the_latest_grant_of_a_lease():
    log = Log()
    for asker in ("node1:boot", "node2:boot", "node1:boot"):
        log.apply(ask(asker=asker, claim="c", beside=True))
    log.apply(ReturnLeases((("k", 1, 1),)))

    lease = log.machine.fill_lease("k")
    assert [lease.grant_index_of(f"{node}:boot") for node in ("node1", "node2", "node3")] == [3, 2, None]
    log.apply(ReturnLeases((("k", 1, 3),)))
    assert log.machine.fill_leases_of("node2:boot") == [log.machine.fill_lease("k")]
    assert log.machine.fill_leases_of("node1:boot") == []


def test_number_of_nodes_per_lease_is_limited(monkeypatch):
    """This bounds the size of a lease record. A node that already has the lease can still get it again."""
    monkeypatch.setattr(fill_leases, "EXTRA_GRANTS_MAX", 1)
    log = Log()
    told = [log.apply(ask(asker=f"node{each}:boot", claim="c", beside=True)) for each in (1, 2, 3, 1)]

    assert ["lease" in answer for answer in told] == [True, True, False, True]
    assert "filling" in told[2]


def test_leases_are_bounded():
    log = Log(CacheMachine(fill_leases_max=2))
    log.apply(ask("a"))
    log.apply(ask("b"))

    refused = log.apply(ask("c"))

    assert (refused["ok"], refused["reason"], refused["limit_value"]) == (False, "quota", 2)
    assert "lease" in log.apply(ask("a"))
    log.apply(Delete("b"))
    assert "lease" in log.apply(ask("c"))


def test_restore_keeps_leases_and_the_invalidation_history(monkeypatch):
    """Includes leases granted to several nodes and forgotten invalidations."""
    monkeypatch.setattr(fill_leases, "INVALIDATED_MAX", 5)
    log = Log()
    for step in range(60):
        who = {"asker": f"node{step % 3}:b", "claim": ("", "c", "d")[step % 5 % 3], "beside": step % 2 == 0}
        log.apply(ask(f"k{step % 17}", lease_ms=1 + step * 37 % 400, **who), after_ms=7)
        log.apply(Invalidate(f"t{step % 9}"))
    restored = log.restored()

    assert observable(restored.machine) == observable(log.machine)
    for step in range(60):
        command = Put(f"k{step % 17}", b"1", "node1", tags=(f"t{step % 9}",), lease=step * 2 + 1)
        assert restored.apply(command, 5) == log.apply(command, 5)
        assert observable(restored.machine) == observable(log.machine)
