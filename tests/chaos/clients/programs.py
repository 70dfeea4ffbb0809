"""Builds client programs from the configurations in the docs, runs them, and records their output.

A program runs `WORKERS` workers until it is killed. A worker prints one line for each call:

    ok 2 731          worker 2 got an answer; the rest of the line depends on the workload
    error 2 timeout   the call failed, after all retries of the library

The code that connects is not in the program's folder. It is a code block of the docs whose first line is a comment
with a file name, such as `// redis.go`. So the programs use the configurations exactly as the pages show them.
"""

import os
import re
import subprocess
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from tests.cluster.tools import ROOT
from tests.languages import Program, kill_with_children, make_program

WORKERS = 3


def documented_file(name: str) -> str:
    """Returns the only code block of the docs that begins with the comment `name`."""
    block = re.compile(rf"^```\w+\n((?://|#|<!--) {re.escape(name)}(?: -->)?\n.*?)^```", re.MULTILINE | re.DOTALL)
    (found,) = (text for page in (ROOT / "docs").rglob("*.md") for text in block.findall(page.read_text("utf-8")))
    return found


def build(source: Path, folder: Path, documented: Sequence[str]) -> Program:
    """Builds the program `source`, together with these files from the docs, in the new directory `folder`."""
    copies = folder.with_name(f"{folder.name}-docs")
    copies.mkdir(parents=True)
    for name in documented:
        (copies / name).write_text(documented_file(name))
    return make_program(source, folder, [copies / name for name in documented])


@dataclass(frozen=True, slots=True)
class Line:
    time_s: float
    is_ok: bool
    text: str


class Output:
    """The lines of each worker of a running program, with the time at which they arrived."""

    def __init__(self) -> None:
        self.workers: list[list[Line]] = [[] for _ in range(WORKERS)]

    def add(self, line: str) -> None:
        # Other lines come from a library's own logging.
        if found := re.fullmatch(r"(ok|error) (\d) ?(.*)", line.rstrip("\n")):
            self.workers[int(found[2])].append(Line(time.monotonic(), found[1] == "ok", found[3]))

    def has_answers(self, since_s: float) -> bool:
        """Returns True if every worker got an answer to a call that began after `since_s`."""
        return all(sum(line.is_ok and line.time_s > since_s for line in lines) >= 2 for lines in self.workers)

    def longest_pause_s(self, since_s: float, until_s: float) -> float:
        """Returns the longest time in which one of the workers got no answer."""
        answers = [[line.time_s for line in lines if line.is_ok] for lines in self.workers]
        periods = [[since_s, *(each for each in times if since_s < each < until_s), until_s] for times in answers]
        return max(later - earlier for times in periods for earlier, later in pairwise(times))

    def errors(self, since_s: float) -> list[str]:
        return [line.text for lines in self.workers for line in lines if not line.is_ok and line.time_s > since_s]


@contextmanager
def running(program: Program, arguments: Sequence[str], environ: Mapping[str, str], log: Path) -> Iterator[Output]:
    """Runs the program inside the `with` block. Its standard error goes to the file `log`."""
    output = Output()
    with (
        log.open("w") as errors,
        subprocess.Popen(
            [*program.command, *arguments],
            cwd=program.folder,
            env={**os.environ, **environ},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=errors,
            text=True,
            process_group=0,
        ) as process,
    ):

        def read() -> None:
            for line in process.stdout:
                output.add(line)

        reader = threading.Thread(target=read)
        reader.start()
        try:
            yield output
        finally:
            kill_with_children(process)
            reader.join()
