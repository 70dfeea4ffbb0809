"""Tests that the current code gives the same results as `fc3f489` for seeded logs at log version 0."""

from pathlib import Path

import pytest

from mufakat_server.raft.state_machine import FIRST_VERSION, VERSION_0, ApplyContext
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.operations.catalogue import SERVICES
from tests.released.data.histories import Judged, read

ROOT = Path(__file__).parent


def history(group: str) -> tuple[list[tuple[int, bytes | None]], list[bytes]]:
    _, log, digests = read(ROOT / f"fc3f489-{group}.history")
    return log, digests


def carried_out(machine: ReplicatedMachine, log: list[tuple[int, bytes | None]], first_index: int = 1) -> None:
    for index, (time_ms, command) in enumerate(log, first_index):
        context = ApplyContext(index, time_ms)
        if command is None:
            machine.advance(context)
        else:
            machine.apply(context, command)


def copy_of(group: str, machine: ReplicatedMachine) -> ReplicatedMachine:
    """Returns a new replica that is restored from a snapshot of `machine`."""
    copy = SERVICES[group].replicated(machine.begins)
    copy.restore(machine.snapshot())
    return copy


@pytest.mark.parametrize("group", SERVICES)
@pytest.mark.parametrize("restored_every", [10_000, 130], ids=["the log alone", "with snapshots"])
def test_version_0_entries_have_the_recorded_effect(group: str, restored_every: int) -> None:
    """Results and snapshot bytes must match, so that nodes of both releases can be in one group."""
    log, digests = history(group)
    judged = Judged(SERVICES[group].replicated(VERSION_0), ApplyContext, group)

    for number, (time_ms, command) in enumerate(log, 1):
        judged.carry_out(time_ms, command)
        assert judged.digests == digests[: len(judged.digests)], f"entry {number}"
        if number % restored_every == 0:
            judged.machine = copy_of(group, judged.machine)

    assert len(judged.digests) == len(digests)


@pytest.mark.parametrize("group", ["lock", "queue"])
def test_version_1_gives_different_results_for_the_same_entries(group: str) -> None:
    """This shows that the recorded logs can detect a change of the rules."""
    log, digests = history(group)
    judged = Judged(SERVICES[group].replicated(FIRST_VERSION), ApplyContext, group)

    for time_ms, command in log:
        judged.carry_out(time_ms, command)

    assert judged.digests != digests


@pytest.mark.parametrize("group", SERVICES)
@pytest.mark.parametrize("raised_after", [1, 333, 700])
def test_replicas_agree_after_the_log_version_is_raised(group: str, raised_after: int) -> None:
    """The replicas start from the full log, from a snapshot before the upgrade, and from a snapshot after it."""
    log, _ = history(group)
    raising = [(log[raised_after - 1][0], encode_command(RaiseVersion(KNOWN)))]
    whole = SERVICES[group].replicated(VERSION_0)
    carried_out(whole, log[:raised_after])
    before = copy_of(group, whole)
    for machine in (whole, before):
        carried_out(machine, raising, raised_after + 1)
    behind = copy_of(group, whole)

    for machine in (whole, before, behind):
        carried_out(machine, log[raised_after:], raised_after + 2)

    assert {machine.version for machine in (whole, before, behind)} == {KNOWN}
    assert list(whole.snapshot()) == list(before.snapshot()) == list(behind.snapshot())
