"""The program `mufakat` where the server is known to be here: nothing has to look for it."""

import sys
from pathlib import Path
from typing import TYPE_CHECKING

# An installed server brings the library along (`server_wheel.py`), and a clone has it. The command uses that one,
# where the library of another release is installed besides, and where none is, as after `pip install --editable .`
_HERE = Path(__file__).parents[2]
sys.path[:0] = [str(path) for path in (_HERE / "shared", _HERE / "clients" / "python") if path.is_dir()]

from mufakat_cli import entry  # noqa: E402

if TYPE_CHECKING:
    import click


def main() -> None:
    """Run the command line."""
    entry.main(_commands)


def _commands() -> "click.Group":
    from mufakat_server.services.cli.main import main as commands

    return commands


if __name__ == "__main__":
    main()
