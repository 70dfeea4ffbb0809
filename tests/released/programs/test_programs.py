"""Tests that programs written against the last release get the same results from the current version."""

import json
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from importlib import import_module
from itertools import zip_longest
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from click.testing import CliRunner

from mufakat.testing import simulated_cluster
from mufakat_cli.commands import AllCommands, installed_server
from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.protocols.http.openapi.document import document
from tests.cluster.tools import free_port_offset
from tests.released import NEWEST
from tests.released.programs import lists
from tests.released.programs.corrected import CORRECTED
from tests.released.programs.forked import FORKS, popen, run_fork
from tests.released.programs.playing import (
    FOLDER,
    folders_of,
    name_of,
    needs_only_a_loop,
    play,
    play_alone,
    play_by_name,
    recording_of,
)
from tests.released.programs.shell import Shell
from tests.released.programs.told import Line, differences, read
from tests.released.programs.using import unused
from tests.tiers import needs_theine

#: Users install from git, so the features since the newest release must keep working too, if they have programs.
RELEASES = (NEWEST, *(path.parent.name for path in FOLDER.glob("unreleased/__init__.py")))
FOLDERS = {f"{release}.{name}": each for release in RELEASES for name, each in folders_of(release).items()}
PROGRAMS = [program for programs in FOLDERS.values() for program in programs]
ALONE = [program for program in PROGRAMS if needs_only_a_loop(program)]
#: This program sets the policy `w-tinylfu`.
MARKS = {f"{NEWEST}.settings.sources": needs_theine}
BESIDE_PROCESSES = [
    pytest.param(folder, program, id=name_of(program), marks=MARKS.get(name_of(program), ()))
    for folder, programs in FOLDERS.items()
    for program in programs
    if program not in ALONE
]
ROOT = Path(__file__).parents[3]


def check(found: Iterable[str], known: Iterable[str]) -> None:
    """Checks that `found` matches the `known` exceptions. An obsolete exception also fails the check."""
    there, listed = tuple(found), tuple(known)
    new = [each for each in there if not each.startswith(listed)]
    over = [f"It is no longer so: {each}" for each in listed if not any(one.startswith(each) for one in there)]
    told = "\n".join([*new, *over])
    assert not told, told


def corrected(name: str) -> list[str]:
    """Returns the intentional differences of a program or a release."""
    return [each for each in CORRECTED if each.startswith(f"{name}: ")]


def compare(program: ModuleType, told: list[Line]) -> None:
    """Checks that no result in the program's recording is missing or has changed."""
    found = []
    then, now = read(recording_of(program)), json.loads(json.dumps(told))
    for (what, value), (did, present) in zip_longest(then, now, fillvalue=("nothing", None)):
        assert what == did, "the program is another one; record it again"
        found += [f"{name_of(program)}: {what}: {difference}" for difference in differences(value, present)]
    check(found, corrected(name_of(program)))


@pytest.mark.long
@pytest.mark.parametrize("program", ALONE, ids=name_of)
def test_async_program_gets_the_recorded_results(program: ModuleType) -> None:
    with simulated_cluster() as nodes:
        compare(program, nodes.run(play_alone(program, nodes.addresses)))


@pytest.fixture(scope="module")
def make_shell(folder: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[], Shell]]:
    """The programs of one folder share a cluster, as they did during the recording."""
    make = partial(Shell, tmp_path_factory.mktemp(folder), free_port_offset("combined"), run_fork)
    with make().cluster():
        yield make


@pytest.mark.cluster
@pytest.mark.parametrize(("folder", "program"), BESIDE_PROCESSES, scope="module")
@pytest.mark.long
def test_program_on_real_nodes_gets_recorded_results(
    program: ModuleType, make_shell: Callable[[], Shell], monkeypatch: pytest.MonkeyPatch
) -> None:
    if not hasattr(program, "Celery"):
        monkeypatch.setattr("subprocess.Popen", popen)
        compare(program, play(program, make_shell()))
        return
    # Celery reconfigures logging. Its result consumer also outlives the program, and would log into later tests.
    with ProcessPoolExecutor(1, FORKS) as process:
        compare(program, process.submit(play_by_name, program.__name__, make_shell()).result())


@pytest.mark.long
@pytest.mark.parametrize("release", RELEASES)
def test_public_interface_of_the_release_still_exists(release: str) -> None:
    then = dict(read(FOLDER / release / "lists.json"))
    commands = AllCommands(installed_server())

    def help_of(command: str) -> str:
        return CliRunner().invoke(commands, [*command.split(), "--help"], prog_name="mufakat").output

    now: dict[str, Any] = {
        **lists.requests_of(document(OPERATIONS)),
        **lists.commands_of(help_of),
        **lists.compose_files(ROOT),
        **lists.signatures_of(name for name in then if name.startswith("mufakat.")),
    }

    check((f"{release}: {difference}" for difference in differences(then, now)), corrected(release))


def test_programs_cover_the_whole_public_interface() -> None:
    offered = dict(read(FOLDER / RELEASES[-1] / "lists.json"))
    lines = [line for program in PROGRAMS for line in read(recording_of(program))]
    known = [name for each in RELEASES for name in import_module(f"tests.released.programs.{each}").UNUSED]

    check(unused(offered, lines, [FOLDER / each for each in RELEASES]), known)


def test_the_redis_programs_send_every_command_of_the_release() -> None:
    """The first record has the command names that `COMMAND` returned."""
    (_, listed), *sent = (line for each in FOLDERS[f"{NEWEST}.redis_protocol"] for line in read(recording_of(each)))

    assert set() == {name[1:].upper() for name in listed} - {what.removeprefix("~").split()[0] for what, _ in sent}
