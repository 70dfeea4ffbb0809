"""Starts the guard for a `lock run` of release `b5d9ecf4` that was already waiting during an upgrade.

That release executes this path when it gets its lock. Nothing imports this file, because Python prefers the package
with the same name.
"""

from pathlib import Path
from runpy import run_path

if __name__ == "__main__":
    run_path(str(Path(__file__).with_name("guard") / "guard.py"), run_name="__main__")
