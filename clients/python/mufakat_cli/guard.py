"""Starts the guard for a `lock run` that was already waiting during an upgrade.

The release of log version 8 executes this path when it gets its lock. Nothing imports this file, because Python
prefers the package with the same name.
"""

from pathlib import Path
from runpy import run_path

if __name__ == "__main__":
    run_path(str(Path(__file__).with_name("guard") / "guard.py"), run_name="__main__")
