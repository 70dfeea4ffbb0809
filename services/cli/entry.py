"""The entry point of the `mufakat` command in the server package."""

import sys
from pathlib import Path
from typing import TYPE_CHECKING

# Import the client library that is bundled with the server, or else the copy in the git clone. A separately
# installed library may be from another release, or may be missing (as after `pip install --editable .`).
_HERE = Path(__file__).parents[2]
sys.path[:0] = [str(path) for path in (_HERE / "shared", _HERE / "clients" / "python") if path.is_dir()]

from mufakat_cli import entry  # noqa: E402

if TYPE_CHECKING:
    import click


def main() -> None:
    entry.main(_commands)


def _commands() -> "click.Group":
    from mufakat_server.services.cli.main import main as commands

    return commands


if __name__ == "__main__":
    main()
