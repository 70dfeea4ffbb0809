"""Kills each command that changes data or members before each of its steps, and then repeats it.

`pytest -s tests/interruptions` also prints the number of kill points of each command.
"""

import tempfile
from contextlib import ExitStack

import pytest

from mufakat_server.raft.storage import segment
from mufakat_server.services.tools.launcher.journals import remove_journal
from mufakat_server.services.tools.launcher.recovery import restoring, sending
from tests.cluster.tools import wait_until
from tests.services.crash_injection import STEPS_MAX, run_until

from . import on_disks, on_nodes

pytestmark = pytest.mark.long

ON_DISKS = {
    "restore": on_disks.Restore,
    "restore, two groups": on_disks.RestoreTwoGroups,
    "restore --abandon": on_disks.Abandon,
    "restore --data-dir": on_disks.RestoreOneNode,
    "recover": on_disks.Recover,
    "down --wipe": on_disks.Wipe,
    "backup --data-dir": on_disks.BackUpDisk,
}
ON_NODES = {
    "restore --node": on_nodes.RestoreIntoNodes,
    "restore --node, with a power loss": on_nodes.RestoreAndPowerLoss,
    "restore --node, repeated": on_nodes.RepeatedRestore,
    "repair": on_nodes.Repair,
    "repair --node": on_nodes.RepairByAddress,
    "member add": on_nodes.AddMember,
    "member remove": on_nodes.RemoveMember,
    "member set, more": on_nodes.SetMoreMembers,
    "member set, fewer": on_nodes.SetFewerMembers,
    "scale up": on_nodes.ScaleUp,
    "scale down": on_nodes.ScaleDown,
    "backup --keep": on_nodes.KeepBackups,
    "export": on_nodes.Export,
    "import": on_nodes.Import,
}
CASES = [
    *(pytest.param(name, kind, id=name) for name, kind in ON_DISKS.items()),
    *(pytest.param(name, kind, id=name, marks=pytest.mark.cluster) for name, kind in ON_NODES.items()),
]


@pytest.fixture(autouse=True)
def own_temporary_folder(tmp_path, monkeypatch):
    (tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "tmp"))


@pytest.fixture(autouse=True)
def small_segments(monkeypatch):
    """The commands and the checks write and read thousands of logs, which would each have 1 MiB of zeroes."""
    monkeypatch.setattr(segment, "PREALLOCATE_BYTES", 16_384)


@pytest.mark.nightly_except("restore, two groups", "restore --[ad]*", "recover", "down --wipe", "backup --*")
@pytest.mark.parametrize(("name", "kind"), CASES)
def test_a_killed_command_can_be_repeated(name, kind, tmp_path):
    points = kill_at_each_step(kind, tmp_path)

    assert points > 1
    print(f"\n{name}: {points} kill points")


@pytest.mark.nightly
def test_a_journal_that_ends_with_the_first_group_is_found(tmp_path, monkeypatch):
    restore_group = restoring._restore_group

    def planted(home, *arguments):
        restore_group(home, *arguments)
        remove_journal(home.root)

    monkeypatch.setattr(restoring, "_restore_group", planted)

    with pytest.raises(AssertionError, match="`up` starts a node"):
        kill_at_each_step(on_disks.RestoreTwoGroups, tmp_path)


@pytest.mark.nightly
@pytest.mark.cluster
def test_a_backup_that_stays_on_a_minority_is_found(tmp_path, monkeypatch):
    monkeypatch.setattr(sending, "_stranded", lambda *_: [])

    with pytest.raises(AssertionError, match="`lock` is not ready"):
        kill_at_each_step(on_nodes.RestoreAndPowerLoss, tmp_path)


def kill_at_each_step(kind, folder):
    """Returns the number of kill points."""
    with ExitStack() as stack:
        scenario = kind(folder, stack)
        scenario.arrange()
        before, paths = scenario.state(), scenario.paths()
        scenario.succeed(*scenario.command)
        [after] = wait_until(lambda: [state] if scenario.is_settled(state := scenario.state()) else [])
        paths |= scenario.paths()
        assert after != before

        # The last run is not killed. Its repetition stands for a kill after the last step.
        for step in range(STEPS_MAX):
            scenario.arrange()
            run = run_until(step, lambda: scenario.succeed(*scenario.command))
            try:
                check_run(scenario, run, before, after, paths)
            except BaseException as error:
                error.add_note(f"The command was killed before step {step}: {run.killed_before or 'its exit'}")
                raise
            if not run.killed_before:
                return step + 1
    raise AssertionError(f"the command has more than {STEPS_MAX} steps")


def check_run(scenario, run, before, after, paths):
    scenario.after_kill(run)
    if (state := scenario.state()) not in (before, after):
        scenario.check_in_between(state)

    repeated = scenario.mufakat(*scenario.command)

    is_done = scenario.nothing_to_do and scenario.nothing_to_do in repeated.output
    assert repeated.exit_code == 0 or is_done, f"{repeated.output} {repeated.exception!r}"
    wait_until(lambda: scenario.state() == after and scenario.paths() <= paths, what=Difference(scenario, paths))


class Difference:
    """Describes a failure at the time when it is reported."""

    def __init__(self, scenario, paths):
        self.scenario, self.paths = scenario, paths

    def __str__(self):
        return f"the state is {self.scenario.state()}, with the surplus files {self.scenario.paths() - self.paths}"
