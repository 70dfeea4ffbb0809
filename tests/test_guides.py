"""Tests the examples in the user guides that need no cluster: curl calls, SQL statements and error messages.

tests/cluster/test_doc_examples.py runs the shell examples, and tests/powershell/ runs the PowerShell examples.
"""

import ast
import json
import re
import shlex
import sqlite3
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from tests.helpers import code_blocks

ROOT = Path(__file__).parent.parent


def by_curl(page: str) -> Iterator[tuple[str, str, Any]]:
    """Yields the method, the port with the path, and the body of each curl example. The port may be `*`."""
    for command in re.findall(r"curl -s [^;\n]+", "".join(code_blocks(page, "sh"))):
        words = shlex.split(command)
        (address,) = (word for word in words if word.startswith("http://"))
        body = json.loads(words[words.index("-d") + 1]) if "-d" in words else {}
        method = "POST" if body or "-X" in words else "GET"
        yield method, address.removeprefix("http://127.0.0.1:").replace("$port", "*"), body


def test_the_indonesian_quickstart_has_the_same_examples():
    for language in ("sh", "json"):
        assert code_blocks("quickstart.md", language) == code_blocks("quickstart-id.md", language)


def test_every_curl_call_of_the_readme_is_also_in_the_quickstart():
    """The quickstart's examples are run by a test, so this covers the README too."""
    calls = {repr(call).replace("PUT THE ID HERE", "MSG_ID") for call in by_curl("../README.md")}

    assert len(calls) == 8
    assert calls <= {repr(call) for call in by_curl("quickstart.md")}


def test_each_page_uses_its_own_queue_names():
    """Readers try several pages on the same cluster, and must not find messages from an earlier page."""
    used = []
    for page in ("../README.md", "queues.md", "python-library.md", "recipes.md"):
        programs = "".join(code_blocks(page, "sh") + code_blocks(page, "python"))
        used += {*re.findall(r"""(?:queue/push '{"queue": "|\.queue\("|queue send )(\w+)""", programs)}

    assert len(used) > 10
    assert sorted({*used}) == sorted(used)


def test_the_fencing_example_rejects_a_former_holder():
    """Runs the SQL from docs/locks.md on SQLite, with the tokens from the table on that page."""
    schema, update = code_blocks("locks.md", "sql")
    page = (ROOT / "docs" / "locks.md").read_text("utf-8")
    rows = re.findall(r"^\| \w+ \| `(\w+)` \| (\d+) \| (\d) \|", page, re.MULTILINE)
    database = sqlite3.connect(":memory:")
    database.executescript(schema)

    changed = [database.execute(update, {"state": state, "token": int(token)}).rowcount for state, token, _ in rows]

    assert [1, 1, 0] == changed == [int(told) for *_, told in rows]


def test_the_deduplication_example_applies_a_message_once():
    """Runs the SQL from docs/queues.md on SQLite."""
    schema, transaction = code_blocks("queues.md", "sql")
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


def explained(page: str) -> Iterator[str]:
    """Yields the messages in the first column of the page's tables, except in the section on third-party tools."""
    for section in page.split("\n## ")[1:]:
        if not section.startswith("curl, PowerShell and pip"):
            for cell in re.findall(r"^\| (.+?) \|", section, re.MULTILINE):
                yield from re.findall(r"`([^`]* [^`]*)`", cell)


@pytest.mark.long
def test_every_message_in_the_troubleshooting_page_exists_in_the_code():
    """Users search the page for the exact message that they see."""
    page = (ROOT / "docs" / "troubleshooting.md").read_text("utf-8")
    patterns = {message: ".*?".join(map(re.escape, message.strip(".").split("..."))) for message in explained(page)}

    assert len(patterns) > 20
    assert [message for message, pattern in patterns.items() if not re.search(pattern, texts())] == []
