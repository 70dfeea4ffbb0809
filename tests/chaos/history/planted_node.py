"""Runs the `mufakat` command with the planted bug that an environment variable names."""

import os
import sys

from mufakat_cli.entry import main
from tests.chaos.history.bugs import BUGS, VARIABLE
from tests.simulation.planted import planted

if __name__ == "__main__":
    with planted(BUGS[os.environ[VARIABLE]]):
        sys.exit(main())
