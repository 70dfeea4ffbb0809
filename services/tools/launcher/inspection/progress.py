"""Decides from the reasons why nodes are not ready whether they make progress.

All releases report these reasons. A changed reason alone is no progress: a node may gain and lose its leader
forever, or fall further and further behind.
"""

import re
from math import inf

from mufakat_server.services.server.reading_progress import READING


class StartupProgress:
    """Stores the best result of each node in each step of its startup."""

    def __init__(self) -> None:
        self._best: dict[tuple[str, str, str], int] = {}

    def advance(self, node_id: str, group: str, reason: str, snapshot_index: int = 0) -> bool:
        """Records a reason. Returns True if the node has reached a new step, or got further in a step than before."""
        step, result = _measure(reason, snapshot_index)
        if result <= self._best.get((node_id, group, step), -inf):
            return False
        self._best[node_id, group, step] = result
        return True


def _measure(reason: str, snapshot_index: int) -> tuple[str, int]:
    """Returns the name of the step, and a number that grows with its progress."""
    if found := re.fullmatch(r"(.+): (\d+)%", reason):
        # A node may need a second snapshot, which starts at 0% again.
        return f"{found[1]} {snapshot_index}", int(found[2])
    if found := re.fullmatch(r"(\d+) entries behind", reason):
        return "behind", -int(found[1])
    if reason.startswith(READING):
        # Each new amount counts, because the log may still end with a higher amount from the previous process.
        return reason, 0
    return re.sub(r"\d+", "", reason), 0
