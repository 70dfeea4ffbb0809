"""Tests that the lock files satisfy pyproject.toml, and that every install command uses them.

`make lock` writes requirements/run.txt (nodes), requirements/dev.txt (nodes and tests) and requirements/bench.txt
(Locust).
"""

import re
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from packaging.markers import Marker
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parent.parent
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
LIBRARY = tomllib.loads((ROOT / "clients" / "python" / "pyproject.toml").read_text("utf-8"))

BUILD = PYPROJECT["build-system"]["requires"]
NEEDED = PYPROJECT["project"]["dependencies"]
#: The server includes the library, which declares its own dependencies.
RUN = [*BUILD, *NEEDED, *LIBRARY["project"]["dependencies"]]
DEV = [*RUN, *PYPROJECT["project"]["optional-dependencies"]["dev"]]
LOCUST = PYPROJECT["project"]["optional-dependencies"]["bench"]

#: The supported platforms, as values for environment markers.
SURROUNDINGS = [
    {"python_version": f"3.{minor}", "python_full_version": f"3.{minor}.0", "sys_platform": system}
    for minor in range(11, 15)
    for system in ("linux", "darwin", "win32")
]
#: Files that contain install commands.
INSTALLERS = ["Makefile", "docker/Dockerfile", ".ci/run"]


@dataclass(frozen=True, slots=True)
class Pin:
    """One entry of a lock file."""

    version: str
    marker: Marker | None
    hashes: int

    def holds_in(self, surroundings: dict[str, str]) -> bool:
        return self.marker is None or self.marker.evaluate(surroundings)


def unfolded(text: str) -> Iterator[str]:
    """Returns the lines without comments, with backslash continuations joined."""
    kept = [line for line in text.splitlines() if not line.lstrip().startswith("#")]
    return filter(None, map(str.strip, "\n".join(kept).replace("\\\n", " ").splitlines()))


def pins(name: str) -> dict[str, Pin]:
    """Parses a lock file into pins by package name."""
    found = {}
    for line in unfolded((ROOT / "requirements" / name).read_text("utf-8")):
        text, *hashes = re.split(r"\s+--hash=sha256:", line)
        requirement = Requirement(text)
        (exactly,) = requirement.specifier
        assert exactly.operator == "==", line
        found[canonicalize_name(requirement.name)] = Pin(exactly.version, requirement.marker, len(hashes))
    return found


@pytest.mark.parametrize(
    ("name", "needed"),
    [
        *(("run.txt", text) for text in RUN),
        *(("dev.txt", text) for text in DEV),
        *(("bench.txt", text) for text in LOCUST),
    ],
    ids=lambda text: re.split("[<>=;]", text)[0],
)
def test_the_lock_files_satisfy_pyproject(name, needed):
    """If this test fails, run `make lock`."""
    requirement = Requirement(needed)

    pin = pins(name).get(canonicalize_name(requirement.name))

    assert pin is not None, f"{needed} is not in requirements/{name}: make lock"
    assert requirement.specifier.contains(pin.version), f"{needed}, but {pin.version} is locked: make lock"
    for surroundings in SURROUNDINGS:
        if requirement.marker is None or requirement.marker.evaluate(surroundings):
            assert pin.holds_in(surroundings), f"{needed} is left out in {surroundings}: make lock"


def test_the_dependencies_page_lists_exactly_the_declared_dependencies():
    tables = (ROOT / "docs" / "dependencies.md").read_text("utf-8").partition("## What is locked")[0]

    documented = re.findall(r"^\| \[([\w-]+)\]", tables, re.MULTILINE)

    named = {Requirement(text).name for text in DEV} - {Requirement(text).name for text in BUILD}
    assert sorted(documented) == sorted(named)


def test_the_server_declares_the_dependencies_of_the_bundled_library():
    """The server must not depend on the library by name, because a third party could publish a package with that
    name."""
    ours = {LIBRARY["project"]["name"], PYPROJECT["project"]["name"]}
    needed = {Requirement(text).name for text in NEEDED}

    assert {Requirement(text).name for text in LIBRARY["project"]["dependencies"]} <= needed
    assert not ours & {*needed, *pins("run.txt"), *pins("dev.txt")}


@pytest.mark.parametrize("name", ["run.txt", "dev.txt", "bench.txt"])
def test_every_package_has_the_hashes_of_its_files(name):
    """pip rejects the whole file if one package has no hash."""
    assert [package for package, pin in pins(name).items() if not pin.hashes] == []


def test_runtime_and_test_lock_files_pin_the_same_versions():
    run, dev = pins("run.txt"), pins("dev.txt")

    assert {name: (pin.version, pin.hashes) for name, pin in run.items()} == {
        name: (dev[name].version, dev[name].hashes) for name in run
    }


def test_locust_changes_no_package_of_the_tests():
    """Locust is installed into the same environment as the tests."""
    dev, bench = pins("dev.txt"), pins("bench.txt")

    assert [name for name in dev.keys() & bench.keys() if dev[name].version != bench[name].version] == []


#: The allowed arguments of `pip install` and `pip download`, without the output and destination flags.
#: Third-party packages must come from a lock file. This project's packages must install without downloads.
LOCKED = re.compile(r"--only-binary :all: --require-hashes --requirement (/src/)?requirements/(run|dev|bench)\.txt")
OURS = re.compile(
    r"--no-index --no-deps --no-build-isolation (--editable clients/python --editable \.|/src)"
)


def installs(text: str) -> list[str]:
    """Returns the arguments of each `pip install` and `pip download` in the text, with make variables expanded."""
    values = dict(re.findall(r"^(\w+) := (.*)$", text, flags=re.MULTILINE))
    found = []
    for line in unfolded(text):
        if re.match(r"\w+ [:?]?= ", line):
            continue
        while (filled := re.sub(r"\$\((\w+)\)", lambda named: values.get(named[1], ""), line)) != line:
            line = filled
        found += re.findall(r"\bpip3? (?:install|download) (.*?)(?= *(?:&&|\|\||;|$))", line)
    for flags in ("--quiet --disable-pip-version-check ", "--dest docker/wheels --python-version $$version "):
        found = [text.replace(flags, "") for text in found]
    return found


@pytest.mark.parametrize("name", INSTALLERS)
def test_only_locked_packages_are_installed(name):
    """This includes build dependencies."""
    text = (ROOT / name).read_text("utf-8")

    wrong = [what for what in installs(text) if not (LOCKED.fullmatch(what) or OURS.fullmatch(what))]

    assert wrong == []
    assert not re.search(r"pip3? (wheel|sync)|\buvx?\b (pip install|run|sync|tool)|easy_install|pipx", text)


def test_the_makefile_and_the_image_install_from_the_lock_files():
    """Also proves that `installs` finds the commands, which the previous test relies on."""
    found = {name: installs((ROOT / name).read_text("utf-8")) for name in INSTALLERS}

    named = [what.split("/")[-1] for what in found["Makefile"] if LOCKED.fullmatch(what)]
    assert ["run.txt", "dev.txt", "bench.txt", "run.txt"] == named
    assert 1 == sum(1 for what in found["docker/Dockerfile"] if LOCKED.fullmatch(what))
    assert 2 == sum(1 for what in found["Makefile"] if OURS.fullmatch(what))
    assert 1 == sum(1 for what in found["docker/Dockerfile"] if OURS.fullmatch(what))


@pytest.mark.parametrize(
    "line",
    [
        "$(BIN)/python -m pip install --editable .",
        "pip install --require-hashes --requirement requirements/run.txt",
        "pip install --only-binary :all: --require-hashes --requirement requirements/run.txt leftpad && true",
        "PIP := pip install\n\t$(PIP) leftpad",
    ],
)
def test_an_unlocked_install_is_detected(line):
    """The cases cover unlocked build dependencies, source builds, an extra package and a make variable."""
    (what,) = installs(f"all:\n\t{line}\n") if ":=" not in line else installs(f"{line}\n")

    assert not (LOCKED.fullmatch(what) or OURS.fullmatch(what))
