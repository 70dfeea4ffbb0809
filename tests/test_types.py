"""Tests that type checking reaches the state machines: mypy must reject mistakes planted in the operations."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.nightly

ROOT = Path(__file__).parent.parent
OPERATIONS = {"lock": "lock/operations.py", "queue": "queue/api/operations.py", "cache": "cache/operations.py"}
#: `(service, correct code, misspelled code)`.
MISTAKES = {
    "lock query": ("lock", "machine.status(key)", "machine.statsu(key)"),
    "lock field": ("lock", 'result["cycle"]', 'result["cycel"]'),
    "lock optional field": ("lock", 'result.get("released", [])', 'result.get("releasde", [])'),
    "lock searched field": ("lock", '"limit" in result', '"limti" in result'),
    "queue query": ("queue", "queries.describe(machine.store,", "queries.describe(machine.stoer,"),
    "queue field": ("queue", 'Raw(result["item"])', 'Raw(result["itme"])'),
    "cache query": ("cache", "coherence.store.statistics().tags", "coherence.store.statistisc().tags"),
    "cache field": ("cache", 'result["found"]', 'result["foudn"]'),
    "cache searched field": ("cache", '"found" in result', '"fuond" in result'),
    "missing wiring": ("cache", "renewals=Renewals(", "renewlas=Renewals("),
    "leases in the lock service": ("lock", "Deadlocks(node)", "Deadlocks(node.may_serve_locally())"),
    "body of an event": ("cache", "lambda _: coherence.on_restored()", "lambda _: _.indxe"),
}


@pytest.fixture(scope="module")
def errors(tmp_path_factory) -> list[str]:
    """Runs mypy once, on copies of the operations that have all mistakes."""
    folder, shadows, files = tmp_path_factory.mktemp("types"), [], []
    for service, name in OPERATIONS.items():
        path = f"mufakat_server/services/{name}"
        source = (ROOT / path).read_text("utf-8")
        for _, correct, misspelled in (each for each in MISTAKES.values() if each[0] == service):
            assert source.count(correct) == 1, correct
            source = source.replace(correct, misspelled)
        (folder / service).write_text(source, "utf-8")
        shadows += ["--shadow-file", path, str(folder / service)]
        files.append(path)
    command = [sys.executable, "-m", "mypy", "--cache-dir", str(folder / "cache-dir"), *shadows, *files]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=300).stdout
    return [line for line in output.splitlines() if ": error: " in line]


@pytest.mark.parametrize("name", MISTAKES)
def test_mypy_rejects_a_misspelled_name(errors, name):
    service, correct, misspelled = MISTAKES[name]
    (word,) = set(re.findall(r"\w+", misspelled)) - set(re.findall(r"\w+", correct))

    assert [line for line in errors if OPERATIONS[service] in line and f'"{word}"' in line], errors
