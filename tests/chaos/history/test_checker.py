"""Tests the Go program that decides the histories."""

import random
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.chaos.history import porcupine
from tests.chaos.history.recording import Operation, Recording

pytestmark = [pytest.mark.long, pytest.mark.nightly]
needs_go = pytest.mark.skipif(not shutil.which("go"), reason="go is not installed")


@needs_go
def test_the_models_decide_their_examples() -> None:
    done = subprocess.run(["go", "test", "."], cwd=porcupine.SOURCE, capture_output=True, text=True)

    assert 0 == done.returncode, done.stdout + done.stderr


@needs_go
def test_a_recorded_stale_read_fails_with_a_picture(tmp_path: Path) -> None:
    with (file := tmp_path / "operations.jsonl").open("wb") as output:
        recording = Recording(output, random.Random(0))
        recording.add(Operation("cache", "a", "write", "ok", call_ns=1, return_ns=2, value="new"))
        recording.add(Operation("cache", "a", "read", "ok", call_ns=3, return_ns=4))

    (decision,) = porcupine.decide(porcupine.build(tmp_path), file)

    assert not porcupine.verdict_of("cache", [decision]).passed
    assert decision.obstacle.startswith("read: ok")
    assert "write new" in Path(decision.picture).read_text("utf-8")


def test_an_undecided_history_fails() -> None:
    decision = porcupine.Decision("cache", "a", "undecided", operations=1, unknown=0, obstacle="", picture="")

    assert not porcupine.verdict_of("cache", [decision]).passed


def test_a_missing_go_is_explained(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")

    with pytest.raises(porcupine.NoChecker, match="`go` is not installed"):
        porcupine.build(tmp_path)
