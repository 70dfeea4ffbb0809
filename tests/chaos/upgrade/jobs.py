"""The job that all consumers run. It records in a journal file when it begins, finishes or is stopped.

`mufakat queue run` starts this file for each message. Keep the imports few, because they delay the message.
"""

import json
import os
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

#: The environment variable with the path of the shared journal.
JOURNAL_VARIABLE = "UPGRADE_JOURNAL"


@contextmanager
def noted(job: Mapping[str, Any]) -> Iterator[float]:
    """Records the start and the end of a job in the journal. Yields the duration of the job in seconds."""
    _note("began", job)
    try:
        yield job["seconds"]
    except BaseException:
        _note("stopped", job)
        raise
    _note("done", job)


def _note(what: str, job: Mapping[str, Any]) -> None:
    # A single append is atomic, even with concurrent writers.
    with open(os.environ[JOURNAL_VARIABLE], "ab", buffering=0) as journal:
        journal.write(f"{what} {job['id']} {time.monotonic():.3f}\n".encode())


if __name__ == "__main__":
    with noted(json.loads(sys.stdin.readline())) as seconds:
        time.sleep(seconds)
