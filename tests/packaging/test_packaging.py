"""Tests the packaging rules that need no installation. tests/packaging/test_installed.py tests the built packages."""

import sys
from pathlib import Path

import pytest

from mufakat_cli import MODULES
from release.commands import run
from release.packages import LIBRARY, SERVER_PACKAGES

ROOT = Path(__file__).parents[2]
pytestmark = pytest.mark.long

#: Simulates Windows by removing Unix-only modules and names. The standard library and third-party packages are
#: imported first, because they detect the real platform.
LIKE_WINDOWS = """
import asyncio, importlib, os, signal, subprocess, sys
import aiohttp, click, rich.console
sys.modules |= dict.fromkeys(("fcntl", "grp", "pwd", "resource", "termios", "uvloop"))
for name in ("SIGHUP", "SIGKILL", "SIGQUIT", "SIGSTOP"):
    delattr(signal, name)
for name in ("getuid", "killpg", "O_CLOEXEC"):
    delattr(os, name)
for name in sys.argv[1:]:
    importlib.import_module(name)
"""


def test_the_packages_have_their_type_markers_and_the_licence():
    """Type checkers ignore the annotations of a package without the marker (PEP 561)."""
    assert [package for package in SERVER_PACKAGES if not (ROOT / package / "py.typed").is_file()] == []
    assert (ROOT / "LICENSE").read_bytes() == (ROOT / LIBRARY.folder / "LICENSE").read_bytes()


def test_server_commands_do_not_import_the_library(tmp_path):
    """The library and aiohttp would slow down the start of `mufakat up`."""
    program = "import sys, mufakat_server.services.cli.main; print({'aiohttp', 'mufakat'} & set(sys.modules))"

    assert "set()" == run(sys.executable, "-c", program, cwd=tmp_path)


def test_library_and_commands_can_be_imported_on_windows():
    """On Windows, nodes run in containers, but the library, the commands and the simulation run natively."""
    ours = ("mufakat.sync", "mufakat_server.services.cli.main", "mufakat_server.services.simulation.world")

    run(sys.executable, "-c", LIKE_WINDOWS, *ours, *MODULES.values(), cwd=ROOT)
