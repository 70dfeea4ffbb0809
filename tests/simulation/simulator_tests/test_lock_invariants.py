"""Tests of the wait-for graph and the cycle search that the simulation uses to detect deadlocks."""

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.lock.replicated.machine import LockMachine
from tests.simulation.checkers.lock_invariants import cycle_in, waits_in


def machine_with(*asked: tuple[str, str, bool]) -> LockMachine:
    """Returns a state machine that has applied these (key, owner, exclusive) requests in order."""
    machine = LockMachine()
    for index, (key, owner, exclusive) in enumerate(asked, 1):
        command = Acquire(key, owner, exclusive, None, 60_000, f"w{index}", "n1", "boot")
        machine.apply(ApplyContext(index, 1_000), command)
    return machine


def test_owner_waits_for_conflicting_holders_and_earlier_waiters() -> None:
    machine = machine_with(("a", "x", False), ("a", "y", True), ("a", "z", False))

    assert waits_in(machine) == {"y": {"x"}, "z": {"y"}}


def test_request_rejected_as_a_deadlock_leaves_no_cycle() -> None:
    machine = machine_with(("a", "x", True), ("b", "y", True), ("a", "y", True), ("b", "x", True))

    assert waits_in(machine) == {"y": {"x"}}
    assert cycle_in(waits_in(machine)) == []


def test_cycles_of_any_length_are_found() -> None:
    assert cycle_in({"x": {"y"}, "y": {"z"}, "z": {"x"}}) == ["x", "y", "z"]
    assert cycle_in({"x": {"x"}}) == ["x"]
    assert cycle_in({"x": {"y", "z"}, "y": {"z"}}) == []
