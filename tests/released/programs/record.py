"""Records the public interface of a release, and the results of its programs on that release::

    python -m tests.released.programs.record a6f0564 CHECKOUT [PROGRAM...]

The checkout does not need to be installed. Recording takes five minutes and uses the ports from 16001 upwards.
"""

from __future__ import annotations

import json
import os
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.released.programs import lists
from tests.released.programs.playing import FOLDER, name_of, needs_only_a_loop, play, programs_of, recording_of
from tests.released.programs.shell import Shell
from tests.released.programs.told import Line, write

PORT_OFFSET = 8_000


def main(release: str, checkout: Path, *only: str) -> None:
    sources = f"{checkout / 'clients' / 'python'}{os.pathsep}{checkout}"
    if os.environ.get("PYTHONPATH") != sources:
        # Restart the interpreter, so that every import of the library uses the release.
        os.environ["PYTHONPATH"] = sources
        os.execv(sys.executable, [sys.executable, "-m", "tests.released.programs.record", *sys.argv[1:]])
    programs = [each for each in programs_of(release) if not only or name_of(each).endswith(only)]
    alone = [[program] for program in programs if needs_only_a_loop(program)]
    for together in (*alone, [program for program in programs if not needs_only_a_loop(program)]):
        with TemporaryDirectory() as folder, Shell(Path(folder), PORT_OFFSET).cluster():
            for program in together:
                print(name_of(program), flush=True)
                write(recording_of(program), play(program, Shell(Path(folder), PORT_OFFSET)))
    if not only or "lists" in only:
        write(FOLDER / release / "lists.json", [*lists_of(checkout)])


def lists_of(checkout: Path) -> Iterator[Line]:
    """Yields the parts of the public interface that the release has."""
    with TemporaryDirectory() as folder:
        shell = Shell(Path(folder), PORT_OFFSET)
        with shell.cluster(), suppress(urllib.error.HTTPError):
            document = urllib.request.urlopen(f"{shell.addresses[0]}/openapi.json").read()
            yield from lists.requests_of(json.loads(document)).items()
        yield from lists.commands_of(lambda command: shell.run(f"{command} --help")[1]).items()
    if (checkout / "clients").is_dir():
        yield from lists.signatures_of(lists.public_names()).items()
    yield from lists.compose_files(checkout).items()


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]).resolve(), *sys.argv[3:])
