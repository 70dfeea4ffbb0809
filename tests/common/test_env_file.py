"""common/env_file.py: files of settings as people and their editors write them.

The values are those that systemd.exec(5) names for `EnvironmentFile=`.
"""

from pathlib import Path

import pytest

from mufakat_server.common.env_file import EnvFileError, read_env_file

LINES = "MUFAKAT_NODE_ID=node2\nMUFAKAT_AUTH_TOKENS=admin:pa$$word(1)&x,client:é\n"
MEANT = {"MUFAKAT_NODE_ID": "node2", "MUFAKAT_AUTH_TOKENS": "admin:pa$$word(1)&x,client:é"}


def read(folder: Path, text: str, encoding: str = "utf-8") -> dict[str, str]:
    file = folder / "mufakat.env"
    file.write_bytes(text.encode(encoding))
    return read_env_file(file)


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_an_editor_changes_no_value(tmp_path: Path, encoding: str, line_end: str) -> None:
    """Goal: a byte order mark costs no node its name, and no address ends in a carriage return."""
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
def test_a_line_gives_what_it_gives_with_systemd(tmp_path: Path, line: str, value: str) -> None:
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
def test_what_may_mean_several_things_is_refused_and_not_repeated(tmp_path: Path, line: str, problem: str) -> None:
    """Goal: no line is left out, for it may be the one that turns authentication on."""
    with pytest.raises(EnvFileError, match=f"^line 2.*{problem}") as caught:
        read(tmp_path, f"# first\n{line}\n")

    assert "hush" not in str(caught.value)


@pytest.mark.parametrize(
    ("text", "encoding", "problem"),
    [
        (LINES, "latin-1", "line 2 .* not saved as UTF-8"),
        (LINES, "utf-16-le", "line 1 .* not saved as UTF-8"),
        ("X=a\u200bb", "utf-8", "line 1 has an invisible character"),
        ("X=a\ufffd", "utf-16", "line 1 has an invisible character, or the file is not saved"),
        ("# nothing", "utf-8", "no setting"),
    ],
)
def test_a_file_that_says_something_else_than_it_shows_is_refused(
    tmp_path: Path, text: str, encoding: str, problem: str
) -> None:
    with pytest.raises(EnvFileError, match=problem):
        read(tmp_path, text, encoding)
