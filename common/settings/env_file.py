"""Parses environment files such as `/etc/mufakat.env`.

    # a comment, or ; a comment
    MUFAKAT_NODE_ID=node1
    export MUFAKAT_LISTEN_HOST="10.0.0.1"
    MUFAKAT_DATA_DIR='/srv/team #1'

An accepted value means the same as in systemd: `$` is always literal, unlike in a shell or in Docker Compose.
Two things are rejected, because tools interpret them differently: a backslash outside single quotes, and a comment
after a value. An invalid line is never skipped, because it may be the line that enables authentication.
Error messages never include a value, which may be secret.
"""

import re
from dataclasses import dataclass, field
from pathlib import Path

from mufakat_cli.text import decode_text

_ASSIGNMENT = re.compile(r"\s*(?:export\s+)?([A-Za-z_][A-Za-z0-9_]*)\s*=(.*)")
#: A single-quoted, double-quoted or unquoted value.
_VALUE = re.compile(r"""\s*(?:'([^']*)'|"([^"\\]*)"|((?!['"])(?:[^\\#]|(?<!\s)\#)*?))\s*""")


class EnvFileError(ValueError):
    """The file is invalid. The message explains how to fix it."""


@dataclass(frozen=True, slots=True)
class EnvFile:
    path: Path | None = None
    values: dict[str, str] = field(default_factory=dict, repr=False)
    #: The numbers of the lines that assign each variable. The last of them gives the value.
    lines: dict[str, list[int]] = field(default_factory=dict)

    def place_of(self, variable: str) -> str:
        """Returns the start of a message about the variable. It is empty if the file does not set the variable."""
        return f"{self.path}: line {self.lines[variable][-1]}: " if variable in self.lines else ""


def read_env_file(path: Path) -> EnvFile:
    """Returns the variables in the file. If a variable is assigned twice, the last assignment wins.

    Raises:
        EnvFileError: a line is invalid, or the file has no variables.
        OSError: the file cannot be read.
    """
    found = EnvFile(path)
    for number, line in enumerate(decoded_lines(path.read_bytes()), 1):
        if not line.strip() or line.lstrip()[0] in "#;":
            continue
        if not line.replace("\t", " ").isprintable():
            raise EnvFileError(f"line {number} has an invisible character, or the file is not saved as UTF-8")
        assignment = _ASSIGNMENT.fullmatch(line)
        if assignment is None:
            raise EnvFileError(f"line {number} must look like MUFAKAT_NODE_ID=node1")
        name, written = assignment.groups()
        value = _VALUE.fullmatch(written)
        if value is None:
            raise EnvFileError(
                f"line {number}: put the whole value of {name} in single quotes, and any comment on its own line"
            )
        found.lines.setdefault(name, []).append(number)
        found.values[name] = "".join(filter(None, value.groups()))
    if not found.values:
        raise EnvFileError("the file has no settings")
    return found


def decoded_lines(data: bytes) -> list[str]:
    """Decodes a text file. Invalid bytes become NUL characters, which the caller rejects as unprintable."""
    return re.split(r"\r\n?|\n", decode_text(data, "replace").replace("\ufffd", "\0"))
