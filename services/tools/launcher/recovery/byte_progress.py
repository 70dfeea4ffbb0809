"""Shows the progress of a step that reads or writes many bytes."""

from collections.abc import Iterator
from contextlib import contextmanager

from mufakat_cli.output import in_bytes
from mufakat_server.raft.storage.checking import Progress

from ..printing import ProgressLine


@contextmanager
def showing(step: str) -> Iterator[Progress]:
    """Yields a function that shows a line such as "Verifying the backup: 1.0 GiB of 5.0 GiB"."""
    line = ProgressLine()
    try:
        yield lambda done, total: line.update(f"{step}: {in_bytes(done)} of {in_bytes(total)}", done / max(1, total))
    finally:
        line.clear()
