"""Tests the parser for settings files (common/settings/env_file.py).

The expected values follow `EnvironmentFile=` in systemd.exec(5).
"""

from pathlib import Path

import pytest

from mufakat_server.common.settings.env_file import EnvFileError, read_env_file

LINES = "MUFAKAT_NODE_ID=node2\nMUFAKAT_AUTH_TOKENS=admin:pa$$word(1)&x,client:é\n"
MEANT = {"MUFAKAT_NODE_ID": "node2", "MUFAKAT_AUTH_TOKENS": "admin:pa$$word(1)&x,client:é"}


def read(folder: Path, text: str, encoding: str = "utf-8") -> dict[str, str]:
    file = folder / "mufakat.env"
    file.write_bytes(text.encode(encoding))
    return read_env_file(file).values


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-32"])
def test_encoding_and_line_endings_do_not_change_values(tmp_path: Path, encoding: str, line_end: str) -> None:
    """A byte order mark must not hide the first variable, and no value may end in a carriage return."""
    assert read(tmp_path, LINES.replace("\n", line_end), encoding) == MEANT


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("X=", ""),
        ("  X = a b\t", "a b"),
        ("export X=a", "a"),
        ("X='a \\$b #c' ", "a \\$b #c"),
        ('X="a $b #c"', "a $b #c"),
        ("X=a#b='c'", "a#b='c'"),
        ("# X=b\n;X=c\n\nX=b\nX=a", "a"),
    ],
)
def test_lines_are_parsed_like_in_systemd(tmp_path: Path, line: str, value: str) -> None:
    assert read(tmp_path, line) == {"X": value}


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("MUFAKAT_JOIN", "must look like"),
        ("MUFAKAT_JOIN: true", "must look like"),
        ("MUFAKAT-JOIN=true", "must look like"),
        ("X=hush # a comment", "the whole value of X in single quotes"),
        ("X= # a comment", "the whole value of X in single quotes"),
        ("X=hush\\", "the whole value of X in single quotes"),
        ('X="hu\\sh"', "the whole value of X in single quotes"),
        ("X='hush' # a comment", "the whole value of X in single quotes"),
        ('X="hush', "the whole value of X in single quotes"),
    ],
)
def test_an_ambiguous_line_is_rejected_without_showing_it(tmp_path: Path, line: str, problem: str) -> None:
    """The parser must not skip a line, because that line might enable authentication."""
    with pytest.raises(EnvFileError, match=f"^line 2.*{problem}") as caught:
        read(tmp_path, f"# first\n{line}\n")

    assert "hush" not in str(caught.value)


@pytest.mark.parametrize(
    ("text", "encoding", "problem"),
    [
        (LINES, "latin-1", "line 2 .* not saved as UTF-8"),
        ("X=a\u200bb", "utf-8", "line 1 has an invisible character"),
        ("X=a\ufffd", "utf-16", "line 1 has an invisible character, or the file is not saved"),
        ("# nothing", "utf-8", "no setting"),
    ],
)
def test_bad_encodings_invisible_characters_and_empty_files_are_rejected(
    tmp_path: Path, text: str, encoding: str, problem: str
) -> None:
    with pytest.raises(EnvFileError, match=problem):
        read(tmp_path, text, encoding)
