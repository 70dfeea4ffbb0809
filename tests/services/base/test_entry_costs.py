"""Tests that the work per log entry is bounded, because applying an entry blocks the node."""

import pytest

from bench.costs.entries import CASES, INSTRUCTIONS_MAX
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.lock.replicated import wait_lists
from mufakat_server.services.operations.catalogue import SERVICES

pytestmark = pytest.mark.long

COUNTED = [case for case in CASES if case.is_counted]


@pytest.mark.parametrize("what", ["9,999 readers wait", "put 5,000 dead letters back", "commit as many keys"])
def test_the_most_expensive_entry_is_bounded(what):
    """The cost is counted in instructions, which makes it deterministic. The next test has all cases."""
    (case,) = (case for case in COUNTED if what in case.what)

    assert case.count(following_max=1).instructions < case.allowance * INSTRUCTIONS_MAX


@pytest.mark.nightly
@pytest.mark.parametrize("case", COUNTED, ids=lambda case: case.what)
def test_each_entry_and_ten_follow_up_entries_are_bounded(case):
    assert case.count(following_max=10).instructions < case.allowance * INSTRUCTIONS_MAX


def test_each_command_has_a_case():
    """A new command needs a case in `bench.costs.entries`."""
    commands = {command for service in SERVICES.values() for command in service.machine().command_types()}

    assert {command.OP for command in commands} == {command.OP for case in CASES for command in case.of}
    # These commands do the same amount of work in any state.
    assert commands.isdisjoint({SetLimits, RaiseVersion})


@pytest.mark.nightly
def test_a_missing_bound_is_detected(monkeypatch):
    """Planted bug: a single entry processes the whole wait list of a lock."""
    monkeypatch.setattr(wait_lists, "STEPS_PER_ENTRY_MAX", 1 << 60)
    case = next(case for case in CASES if "9,999 readers wait" in case.what)

    assert case.count(following_max=0).instructions > INSTRUCTIONS_MAX
