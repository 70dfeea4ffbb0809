"""Finds and runs the compatibility programs.

This module also runs with the code of the recorded release, so it may only import modules that this release has.
"""

from __future__ import annotations

import asyncio
from importlib import import_module
from inspect import iscoroutinefunction
from pathlib import Path
from types import ModuleType

import aiohttp

from tests.released.programs.shell import Shell
from tests.released.programs.told import Line, Told

FOLDER = Path(__file__).parent


def folders_of(release: str) -> dict[str, list[ModuleType]]:
    """Returns the programs of each folder of a release, in the order in which they run on their shared cluster."""
    package = import_module(f"{__package__}.{release}")
    return {
        folder: [import_module(f"{package.__name__}.{folder}.{name}") for name in names]
        for folder, names in package.PROGRAMS.items()
    }


def name_of(program: ModuleType) -> str:
    """Returns a name such as `e756e411.api.locks`."""
    return program.__name__.removeprefix(f"{__package__}.")


def recording_of(program: ModuleType) -> Path:
    """Returns the path of the program's recorded results."""
    return FOLDER / Path(*name_of(program).split(".")).with_suffix(".json")


def needs_only_a_loop(program: ModuleType) -> bool:
    """Returns True if the program is a coroutine, which can run in a simulation."""
    return iscoroutinefunction(program.program)


async def play_alone(program: ModuleType, addresses: list[str]) -> list[Line]:
    """Runs an async program and returns its results."""
    await _wait_settled(addresses)
    told = Told()
    await program.program(addresses, told)
    return told.lines


async def _wait_settled(addresses: list[str]) -> None:
    """Waits until all nodes are ready and use the newest log version that they support."""
    async with aiohttp.ClientSession() as session:
        for address in addresses:
            while True:
                async with session.get(f"{address}/readyz") as ready, session.get(f"{address}/status") as answer:
                    groups = (await answer.json())["groups"].values()
                if ready.status == 200 and all(group["version"] == group["known"] for group in groups):
                    break
                await asyncio.sleep(0.05)


def play(program: ModuleType, shell: Shell) -> list[Line]:
    """Runs a sync or async program against the shell's cluster, and returns its results."""
    if needs_only_a_loop(program):
        return asyncio.run(play_alone(program, shell.addresses))
    asyncio.run(_wait_settled(shell.addresses))
    program.program(shell)
    return shell.told.lines


def play_by_name(name: str, shell: Shell) -> list[Line]:
    """Like `play`, for another process, because a module cannot be pickled."""
    return play(import_module(name), shell)
