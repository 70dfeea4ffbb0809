"""Tests the packaging of the server and the library: names, versions, type information and the `mufakat` command."""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tomllib
import venv
from importlib.metadata import Distribution, distribution
from pathlib import Path

import pytest
from click.testing import CliRunner
from packaging.requirements import Requirement

from mufakat_cli import COMMANDS
from mufakat_cli.version import RELEASE
from mufakat_server.services.cli.main import main
from mufakat_server.services.http import pages
from mufakat_server.services.version import VERSION

pytestmark = pytest.mark.long

ROOT = Path(__file__).parent.parent
LIBRARY = ROOT / "clients" / "python"
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))

PACKAGES = ("raft", "common", "services")


def test_the_installed_distribution_reports_its_version():
    """The distribution is `mufakat-server`. A lookup under another name would give the version `unknown`."""
    printed = CliRunner().invoke(main, ["--version"], prog_name="mufakat").output

    assert "mufakat-server" == PROJECT["project"]["name"]
    assert VERSION.startswith(RELEASE)
    assert printed == f"mufakat, version {VERSION}\n"


@pytest.mark.parametrize("package", PACKAGES)
def test_each_package_has_a_py_typed_marker(package):
    """Type checkers ignore the annotations of a package without the marker (PEP 561)."""
    assert (ROOT / package / "py.typed").is_file()
    assert "py.typed" in PROJECT["tool"]["setuptools"]["package-data"]["*"]


def test_pages_are_installed_with_all_their_files():
    """This includes the licences of the third-party files."""
    patterns = PROJECT["tool"]["setuptools"]["package-data"]["*"]

    assert {f"*{suffix}" for suffix in pages.CONTENT_TYPES} <= set(patterns)
    assert {path.suffix for path in pages.FOLDER.rglob("*.*")} <= pages.CONTENT_TYPES.keys()


def output(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd="/")
    assert done.returncode == 0, done.stderr + done.stdout
    return done.stdout


def needed(name: str) -> dict[str, Distribution]:
    """Returns an installed distribution and its transitive dependencies, by name."""
    found = {name: distribution(name)}
    for requirement in map(Requirement, found[name].requires or ()):
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
            found |= needed(requirement.name)
    return found


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns the Python of a new environment with only the library's wheel and its dependencies. The dependencies
    are copied from the test environment, so no download is needed."""
    folder = tmp_path_factory.mktemp("application")
    pip = (sys.executable, "-m", "pip", "--disable-pip-version-check")
    shutil.copytree(LIBRARY, folder / "source", ignore=shutil.ignore_patterns("*.egg-info", "build", "__pycache__"))
    offline = ("--no-index", "--no-build-isolation", "--no-deps", "--quiet")
    output(*pip, "wheel", *offline, "--wheel-dir", folder, folder / "source")

    venv.create(folder / "venv", symlinks=True)
    python = folder / "venv" / "bin" / "python"
    site = Path(output(python, "-c", "import sysconfig; print(sysconfig.get_path('purelib'))").strip())
    for each in (found for name, found in needed("mufakat").items() if name != "mufakat"):
        for file in each.files or ():
            if ".." not in file.parts:
                (site / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(each.locate_file(file), site / file)
    (wheel,) = folder.glob("*.whl")
    output(*pip, "--python", python, "install", "--no-index", "--quiet", wheel)
    return python


def test_the_library_works_with_only_its_declared_dependencies(python):
    """Neither the library nor its dependencies may emit a warning."""
    told = output(python, "-W", "error", "-c", "import mufakat, mufakat.sync; print(mufakat.connect('a:1').name)")

    assert told.strip()


def test_the_command_comes_with_the_library(python):
    """A server command fails with a hint to install the server."""
    mufakat = python.with_name("mufakat")
    missing = subprocess.run([mufakat, "up"], capture_output=True, text=True, check=False)

    assert f"mufakat, version {RELEASE}\n" == output(mufakat, "--version")
    assert "lock  " in output(mufakat, "--help")
    assert "--ttl" in output(python, "-W", "error", mufakat, "lock", "run", "--help")
    assert 2 == missing.returncode
    assert "`up`" in missing.stderr and "pip install mufakat-server" in missing.stderr


def test_with_the_server_installed_help_lists_server_and_library_commands():
    mufakat = Path(sys.executable).with_name("mufakat")

    commands = re.findall(r"^  ([a-z][a-z-]+)  ", output(mufakat, "--help"), re.MULTILINE)

    assert {*main.commands, *COMMANDS} == set(commands)
    assert ["mufakat", "mufakat-server"] == re.findall("^(.*), version ", output(mufakat, "--version"), re.MULTILINE)


def test_server_commands_do_not_import_the_library():
    """The library imports aiohttp, which would slow down the start of `mufakat up`."""
    program = (
        "import sys; from mufakat_server.services.cli import main; print({'aiohttp', 'mufakat'} & set(sys.modules))"
    )

    assert "set()\n" == output(sys.executable, "-c", program)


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


def test_library_and_commands_can_be_imported_on_windows():
    """On Windows, nodes run in containers, but the library, the commands and the simulation run natively."""
    ours = ("mufakat.sync", "mufakat_server.services.cli.main", "mufakat_server.services.simulation.world")
    modules = [*ours, *(f"mufakat_cli.{name}" for name in COMMANDS)]

    subprocess.run([sys.executable, "-c", LIKE_WINDOWS, *modules], check=True)


def test_the_public_api_of_the_library_is_fully_typed(python):
    """The type checker sees the installed wheel and the frameworks of the optional extras."""
    site = Path(output(python, "-c", "import sysconfig; print(sysconfig.get_path('purelib'))").strip())
    (site / "frameworks.pth").write_text(sysconfig.get_path("purelib"))
    checker = Path(sys.executable).with_name("basedpyright")
    command = (checker, "--verifytypes", "mufakat", "--ignoreexternal")

    # The type checker uses the environment of the first Python on PATH.
    env = {**os.environ, "PATH": f"{python.parent}:{os.environ['PATH']}"}
    told = subprocess.run(command, env=env, capture_output=True, text=True, check=False).stdout

    assert "Type completeness score: 100%" in told, told
