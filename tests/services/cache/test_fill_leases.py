"""Leases to fill an absent key, beside what the random twin knows (test_machine_random.py): who was told of one, what
is remembered, and what old entries mean."""

from itertools import permutations

from mufakat_server.services.cache.replicated import fill_leases
from mufakat_server.services.cache.replicated.commands import Delete, Fill, Invalidate, Put, ReturnLeases
from mufakat_server.services.cache.replicated.machine import CacheMachine
from tests.services.cache.tools import Log, observable


def ask(
    key: str = "k", *, asker: str = "node1:boot", lease_ms: int = 1000, claim: str | None = "", beside: bool = False
) -> Fill:
    return Fill(key, "node1", lease_ms, asker, claim, beside)


def test_invalidations_beyond_what_is_remembered_count_as_of_any_tag(monkeypatch):
    """Goal: the memory is bounded, and what was forgotten is taken for the worst."""
    monkeypatch.setattr(fill_leases, "INVALIDATED_MAX", 3)
    log = Log()
    old = log.apply(ask("old"))["lease"]
    for number in range(4):
        log.apply(Invalidate(f"t{number}"))
    new = log.apply(ask("new"))["lease"]

    assert log.apply(Put("old", b"1", "node1", tags=("other",), lease=old))["reason"] == "lease_lost"
    assert log.apply(Put("new", b"1", "node1", tags=("other",), lease=new))["ok"]


def test_invalidations_are_forgotten_with_the_last_lease_that_is_older():
    log = Log()
    for command in (Invalidate("before"), ask("a"), Invalidate("t"), ask("b")):
        log.apply(command)

    assert dict(log.machine._fill_leases._invalidated) == {"t": 3}
    log.apply(Delete("a"))
    assert dict(log.machine._fill_leases._invalidated) == {}


def test_waiters_hear_of_an_expiry_that_no_command_met():
    log = Log()
    log.apply(ask())

    log.advance(log.machine.next_due_ms() - log.time_ms)

    assert log.ended() == ["k"]
    assert (log.machine.next_due_ms(), log.machine.statistics().fill_leases) == (None, 0)


def test_a_lease_that_was_told_to_several_nodes_ends_with_the_last_that_gives_it_back():
    """Goal: none of them knows which one's answer reached the client."""
    for order in permutations((1, 2, 3)):
        log = Log()
        for number in (1, 2, 3):
            log.apply(ask(asker=f"node{number}:boot", claim="c", beside=True))
        for position, told in enumerate(order, 1):
            # Twice, as by a node that does not know whether it was done.
            for _ in range(2):
                log.apply(ReturnLeases((("k", 1, told),)))

            assert log.machine.lease_token("k") == (1 if position < 3 else None), order


def test_a_node_that_was_told_a_lease_anew_gives_back_what_it_was_told_last():
    log = Log()
    for asker in ("node1:boot", "node2:boot", "node1:boot"):
        log.apply(ask(asker=asker, claim="c", beside=True))
    log.apply(ReturnLeases((("k", 1, 1),)))

    lease = log.machine.fill_lease("k")
    assert [lease.told_to(f"{node}:boot") for node in ("node1", "node2", "node3")] == [3, 2, None]
    log.apply(ReturnLeases((("k", 1, 3),)))
    assert log.machine.fill_leases_of("node2:boot") == [log.machine.fill_lease("k")]
    assert log.machine.fill_leases_of("node1:boot") == []


def test_a_lease_is_told_to_so_many_nodes(monkeypatch):
    """Goal: the row of a lease is bounded. Who had it already is told all the same."""
    monkeypatch.setattr(fill_leases, "TOLD_BESIDE_MAX", 1)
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


def test_a_restored_machine_has_the_same_leases_and_remembers_the_same_tags(monkeypatch):
    """Those that were told to several nodes, too, and what was forgotten."""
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
