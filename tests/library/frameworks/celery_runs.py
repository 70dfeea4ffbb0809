"""Runs the workers and the sender of `celery_program.py`."""

import json
import logging
import subprocess
from pathlib import Path
from typing import Any

from tests.library import interpreters
from tests.library.adapters import Process

PROGRAM = Path(__file__).with_name("celery_program.py")
EXPECTED = {
    "direct": {"by route": "one", "by call": "one", "other key": "two", "by queue": "one"},
    "topic": {
        "sport.tennis.final": ["one"],
        "weather.europe": ["two"],
        "sport.europe": ["one", "two"],
        "europe.europe": ["two"],
        "weather.asia": [],
    },
    "fanout": ["one", "two"],
    "priorities": ["urgent", "high", "normal", "low"],
    "eta": {"eta is kept": True, "countdown is kept": True},
    "chord": 91,
    "retries": 2,
    "revocation": {"confirmed": 2, "error": "TaskRevokedError", "runs": []},
    "expiry": {"states": ["REVOKED"], "runs": []},
    "killed process": {"redelivered": True},
}

logger = logging.getLogger(__name__)


def worker(folder: Path, name: str, processes: int, queues: str) -> Process:
    options = ("--pool", "prefork", "--concurrency", str(processes), "--hostname", f"{name}@test", "--queues", queues)
    return Process(folder, "celery", "-A", "program", "worker", "--without-mingle", *options)


def start_sender(folder: Path, part: str) -> subprocess.Popen[bytes]:
    return interpreters.popen(["python", "program.py", part], cwd=folder, stdout=subprocess.PIPE)


def result_of(sender: subprocess.Popen[bytes]) -> Any:
    """The sender has its own timeouts."""
    output, _ = sender.communicate()
    assert 0 == sender.returncode
    return json.loads(output)


def run_everything(folder: Path) -> dict[str, Any]:
    with (
        worker(folder, "one", 2, "general,videos,sport,everyone"),
        worker(folder, "two", 1, "images,europe,everyone"),
        start_sender(folder, "everything") as sender,
    ):
        results: dict[str, Any] = result_of(sender)
    for name, value in results.items():
        logger.warning("%-8s %-15s %s", folder.name, name, value)
    return results
