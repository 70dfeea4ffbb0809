"""Defines what the test of killed commands needs to know about one command."""

import os
import re
from contextlib import ExitStack
from pathlib import Path

from mufakat_server.services.tools.launcher.home import Home
from tests.cluster.tools import GROUPS, mufakat
from tests.services.crash_injection import Run


class Scenario:
    """One command, and the situation in which it runs. All its files are in `folder`, which includes TMPDIR."""

    #: The arguments of `mufakat`.
    command: tuple = ()
    #: A repetition may fail with this text if no work is left.
    nothing_to_do = ""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self.stack, self.home = folder, stack, Home(folder / "home")
        self.set_up()

    def set_up(self) -> None:
        """Runs once. `stack` stops the nodes that it starts."""

    def arrange(self) -> None:
        """Creates the state before the command."""
        raise NotImplementedError

    def state(self):
        """Describes the data and the members. Two complete runs must give equal values."""
        raise NotImplementedError

    def is_settled(self, state) -> bool:
        """Returns False while the nodes still work on the result of a complete command."""
        return True

    def after_kill(self, run: Run) -> None:
        """Adds a further fault."""

    def check_in_between(self, state) -> None:
        """Fails unless this state, which is neither the one before nor the one after the command, is allowed."""
        raise AssertionError(f"the command has left {state}")

    def mufakat(self, *words):
        return mufakat(self.home, *map(str, words))

    def succeed(self, *words) -> str:
        result = self.mufakat(*words)
        assert result.exit_code == 0, f"{result.output} {result.exception!r}"
        return result.output

    def paths(self) -> set[str]:
        """Returns all paths outside the folders of groups. `#` replaces times, process ids and random digits."""
        found = set()
        # Unlike `rglob`, this accepts that a node deletes a folder in the meantime.
        for root, folders, files in os.walk(self.folder):
            found.update(os.path.join(root, name).removeprefix(f"{self.folder}/") for name in (*folders, *files))
            folders[:] = (name for name in folders if name.partition(".")[0] not in GROUPS)
        return {re.sub(r"\d[\dT-]{2,}", "#", path) for path in found}
