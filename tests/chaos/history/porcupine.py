"""Builds the Go program in checker/, and lets it decide a file of operations."""

import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Literal

import msgspec

from tests.chaos.checkers import Verdict

SOURCE = Path(__file__).with_name("checker")


class NoChecker(Exception):
    """The Go program cannot be built. The message gives the reason."""


class Decision(msgspec.Struct, frozen=True):
    """Porcupine's result for the history of one key, lock or queue."""

    model: str
    name: str
    result: Literal["accepted", "rejected", "undecided"]
    #: The operations that Porcupine has checked, and those of them with an unknown outcome.
    operations: int
    unknown: int
    #: After a failure: the first operation that fits into no order, and the path of the picture.
    obstacle: str
    picture: str

    def describe(self) -> str:
        return f"{self.model} {self.name} is {self.result} at `{self.obstacle}`; see {self.picture}"


def build(folder: Path) -> Path:
    """Returns the path of the program. Raises NoChecker."""
    if not shutil.which("go"):
        raise NoChecker(
            "Porcupine needs Go 1.27 or newer, but `go` is not installed. See https://go.dev/doc/install."
        )
    program = folder.resolve() / "checker"
    if subprocess.run(["go", "build", "-buildvcs=false", "-o", program, "."], cwd=SOURCE).returncode:
        raise NoChecker("Go cannot build the checker; see the error above. The first build downloads Porcupine.")
    return program


def decide(program: Path, file: Path) -> list[Decision]:
    """The pictures go to the folder of `file`. The list ends after the first few failures."""
    output = subprocess.run([program, file, file.parent], stdout=subprocess.PIPE, check=True).stdout
    return msgspec.json.Decoder(Decision).decode_lines(output)


def verdict_of(model: str, decisions: Sequence[Decision]) -> Verdict:
    """An undecided history is a failure, and so is a model without a history."""
    own = [each for each in decisions if each.model == model]
    failures = [each.describe() for each in own if each.result != "accepted"]
    operations, unknown = sum(each.operations for each in own), sum(each.unknown for each in own)
    summary = f"{model}: {len(own):,} histories with {operations:,} operations, {unknown:,} of unknown outcome"
    return Verdict(operations > 0 and not failures, "\n          ".join([summary, *failures]))
