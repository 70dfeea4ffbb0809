"""The entry point of the `mufakat` command in the server package."""

import sys
from pathlib import Path
from typing import TYPE_CHECKING

# Prefer the server's own copy of the client library. A separate installation may be from another release, or missing
# (after `pip install --editable .`). The copy is in `shared/` in a package, and in `clients/python/` in a git clone.
_HERE = Path(__file__).parents[2]
sys.path[:0] = [str(path) for path in (_HERE / "shared", _HERE / "clients" / "python") if path.is_dir()]

from mufakat_cli import entry  # noqa: E402

if TYPE_CHECKING:
    import click


def main() -> None:
    entry.main(_commands)


def _commands() -> click.Group:
    from .main import main as commands

    return commands


if __name__ == "__main__":
    main()
