"""Tests the examples in the user guides that need no cluster: install commands, SQL statements and error messages.

tests/cluster/test_doc_examples.py runs the shell examples, and tests/powershell/ runs the PowerShell examples.
"""

import ast
import re
import sqlite3
import tomllib
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from tests.helpers import code_blocks

ROOT = Path(__file__).parents[2]


def test_the_indonesian_quickstart_has_the_same_examples():
    for language in ("sh", "json"):
        assert code_blocks("start/quickstart.md", language) == code_blocks("start/quickstart-id.md", language)


def test_the_installation_page_names_the_folder_and_the_extras_of_the_library():
    """tests/packaging/test_installed.py runs these kinds of installation."""
    commands = "".join(code_blocks("start/installation.md", "sh"))
    (folder,) = {*re.findall(r"(?:subdirectory=|\./)([\w/]+)", commands)}
    project = tomllib.loads((ROOT / folder / "pyproject.toml").read_text("utf-8"))["project"]

    assert "mufakat" == project["name"]
    assert [extra for extra in project["optional-dependencies"] if extra not in commands] == []


def test_each_page_uses_its_own_queue_names():
    """Readers try several pages on the same cluster, and must not find messages from an earlier page."""
    used = []
    guides = ("start/quickstart.md", "guides/queues.md", "clients/python-library.md", "guides/recipes.md")
    for page in ("../README.md", *guides):
        programs = "".join(code_blocks(page, "sh") + code_blocks(page, "python"))
        names = {*re.findall(r"""(?:queue/push '{"queue": "|\.queue\("|queue send )(\w+)""", programs)}
        assert names, page
        used += names

    assert sorted({*used}) == sorted(used)


def test_the_fencing_example_rejects_a_former_holder():
    """Runs the SQL from docs/guides/locks.md on SQLite, with the tokens from the table on that page."""
    schema, update = code_blocks("guides/locks.md", "sql")
    page = (ROOT / "docs/guides/locks.md").read_text("utf-8")
    rows = re.findall(r"^\| \w+ \| `(\w+)` \| (\d+) \| (\d) \|", page, re.MULTILINE)
    database = sqlite3.connect(":memory:")
    database.executescript(schema)

    changed = [database.execute(update, {"state": state, "token": int(token)}).rowcount for state, token, _ in rows]

    assert [1, 1, 0] == changed == [int(told) for *_, told in rows]


def test_sql_examples_have_room_for_the_numbers_of_a_restored_cluster():
    """INTEGER has 32 bits in most databases, but not in SQLite, which runs the examples."""
    files = (*(ROOT / "docs").rglob("*.md"), *(ROOT / "clients" / "python" / "examples").rglob("*.py"))
    tables = " ".join(table for file in files for table in re.findall(r"CREATE TABLE.*", file.read_text("utf-8")))

    assert {*re.findall(r"(?:token|version|msg_id|receipt) (\w+)", tables)} == {"BIGINT", "TEXT"}


def test_the_deduplication_example_applies_a_message_once():
    """Runs the SQL from docs/guides/queues.md on SQLite."""
    schema, transaction = code_blocks("guides/queues.md", "sql")
    database = sqlite3.connect(":memory:", isolation_level=None)
    database.executescript(schema)

    def work() -> None:
        for statement in filter(str.strip, transaction.split(";")):
            database.execute(statement, {"msg_id": "17"} if ":msg_id" in statement else {})

    work()
    with pytest.raises(sqlite3.IntegrityError):
        work()
    database.execute("ROLLBACK")

    assert [(10,)] == database.execute("SELECT balance FROM accounts").fetchall()


@cache
def texts() -> str:
    """Returns the Makefile and all string literals of the product, one per line. `?` replaces f-string fields."""
    found = [(ROOT / "Makefile").read_text("utf-8")]
    for folder in ("raft", "common", "services", "clients/python"):
        for path in (ROOT / folder).rglob("*.py"):
            for node in ast.walk(ast.parse(path.read_text("utf-8"))):
                if isinstance(node, ast.JoinedStr):
                    found.append("".join(p.value if isinstance(p, ast.Constant) else "?" for p in node.values))
                elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                    found.append(node.value)
    return "\n".join(" ".join(text.split()) for text in found)


@pytest.mark.long
def test_no_message_or_docstring_installs_mufakat_from_pypi():
    """Mufakat is not published there, so such a command would fail or install a stranger's package."""
    assert re.findall(r"pip install ['\"]?mufakat.*", texts()) == []


def explained(page: str) -> Iterator[str]:
    """Yields the messages in the first column of the page's tables, except in the section on third-party tools."""
    for section in page.split("\n## ")[1:]:
        if not section.startswith("curl, PowerShell and pip"):
            for cell in re.findall(r"^\| (.+?) \|", section, re.MULTILINE):
                yield from (text for text in re.findall(r"`([^`]*)`", cell) if " " in text)


@pytest.mark.long
def test_every_message_in_the_troubleshooting_page_exists_in_the_code():
    """Users search the page for the exact message that they see."""
    page = (ROOT / "docs/operate/troubleshooting.md").read_text("utf-8")
    patterns = {message: ".*?".join(map(re.escape, message.strip(".").split("..."))) for message in explained(page)}

    assert len(patterns) > 20
    assert [message for message, pattern in patterns.items() if not re.search(pattern, texts())] == []


def test_powershell_examples_have_the_options_that_version_5_needs():
    """Without them, it sends Latin-1, and parses a response with Internet Explorer."""
    pages = ["../README.md", *(str(path) for path in ROOT.glob("docs/**/*.md"))]
    script = "".join(block for page in pages for block in code_blocks(page, "powershell"))
    commands = script.replace("`\n", "").splitlines()

    for used, needed in (("-ContentType", "charset=utf-8"), ("Invoke-WebRequest", "-UseBasicParsing")):
        assert [] == [command for command in commands if used in command and needed not in command]
