"""Records the public interface of a release, and the results of its programs on that release::

    python -m tests.released.programs.record e756e411 CHECKOUT [PROGRAM...]

The checkout does not need to be installed. Recording takes five minutes and uses the ports from 16001 upwards.
"""

from __future__ import annotations

import json
import os
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType

from tests.released.programs import lists
from tests.released.programs.playing import FOLDER, folders_of, name_of, needs_only_a_loop, play, recording_of
from tests.released.programs.shell import Shell
from tests.released.programs.told import Line, write

PORT_OFFSET = 8_000


def main(release: str, checkout: Path, *only: str) -> None:
    sources = f"{checkout / 'clients' / 'python'}{os.pathsep}{checkout}"
    if os.environ.get("PYTHONPATH") != sources:
        # Restart the interpreter, so that every import of the library uses the release.
        os.environ["PYTHONPATH"] = sources
        os.execv(sys.executable, [sys.executable, "-m", "tests.released.programs.record", *sys.argv[1:]])
    for together in _by_cluster(release, only):
        with TemporaryDirectory() as folder, Shell(Path(folder), PORT_OFFSET).cluster():
            for program in together:
                print(name_of(program), flush=True)
                write(recording_of(program), play(program, Shell(Path(folder), PORT_OFFSET)))
    if not only or "lists" in only:
        write(FOLDER / release / "lists.json", [*lists_of(checkout)])


def _by_cluster(release: str, only: tuple[str, ...]) -> Iterator[list[ModuleType]]:
    """Yields the programs that share a cluster. An async program has its own, as in its test."""
    for programs in folders_of(release).values():
        chosen = [each for each in programs if not only or name_of(each).endswith(only)]
        yield from ([each] for each in chosen if needs_only_a_loop(each))
        if sharing := [each for each in chosen if not needs_only_a_loop(each)]:
            yield sharing


def lists_of(checkout: Path) -> Iterator[Line]:
    """Yields the public interface of the release."""
    with TemporaryDirectory() as folder:
        shell = Shell(Path(folder), PORT_OFFSET)
        with shell.cluster():
            document = urllib.request.urlopen(f"{shell.addresses[0]}/openapi.json").read()
            yield from lists.requests_of(json.loads(document)).items()
        yield from lists.commands_of(lambda command: shell.run(f"{command} --help")[1]).items()
    yield from lists.signatures_of(lists.public_names()).items()
    yield from lists.compose_files(checkout).items()


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]).resolve(), *sys.argv[3:])
