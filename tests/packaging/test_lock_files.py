"""Tests that the lock files satisfy pyproject.toml, and that every install command uses them."""

import re
import tomllib
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple

import pytest
from packaging.markers import Marker
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
LIBRARY = tomllib.loads((ROOT / "clients" / "python" / "pyproject.toml").read_text("utf-8"))

BUILD = PYPROJECT["build-system"]["requires"]
NEEDED = PYPROJECT["project"]["dependencies"]
#: The server includes the library, which declares its own dependencies.
RUN = [*BUILD, *NEEDED, *LIBRARY["project"]["dependencies"]]
DEV = [*RUN, *PYPROJECT["project"]["optional-dependencies"]["dev"]]
LOCUST = PYPROJECT["project"]["optional-dependencies"]["bench"]


class Pin(NamedTuple):
    version: str
    marker: Marker | None
    hashes: int


def unfolded(text: str) -> Iterator[str]:
    """Returns the lines without comments, with backslash continuations joined."""
    kept = [line for line in text.splitlines() if not line.lstrip().startswith("#")]
    return filter(None, map(str.strip, "\n".join(kept).replace("\\\n", " ").splitlines()))


@cache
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


def platforms(marker: Marker | None) -> set[tuple[str, str]]:
    """Returns the supported Python versions and systems to which a requirement with this marker applies."""
    return {
        (python, system)
        for python in ("3.11", "3.12", "3.13", "3.14")
        for system in ("linux", "darwin", "win32")
        if marker is None
        or marker.evaluate({"python_version": python, "python_full_version": f"{python}.0", "sys_platform": system})
    }


@pytest.mark.parametrize(("name", "needed"), [("run.txt", RUN), ("dev.txt", DEV), ("bench.txt", LOCUST)])
def test_the_lock_files_satisfy_pyproject(name, needed):
    """If this test fails, run `make lock`. pip rejects the whole file if one package has no hash."""
    assert [package for package, pin in pins(name).items() if not pin.hashes] == []
    for requirement in map(Requirement, needed):
        pin = pins(name)[canonicalize_name(requirement.name)]
        assert requirement.specifier.contains(pin.version), f"{requirement}, but {pin.version} is locked"
        assert platforms(requirement.marker) <= platforms(pin.marker), requirement


def test_the_dependencies_page_lists_exactly_the_declared_dependencies():
    tables = (ROOT / "docs" / "dependencies.md").read_text("utf-8").partition("## What is locked")[0]

    documented = re.findall(r"^\| \[([\w-]+)\]", tables, re.MULTILINE)

    named = {Requirement(text).name for text in DEV} - {Requirement(text).name for text in BUILD}
    assert sorted(documented) == sorted(named)


def test_the_server_declares_the_dependencies_of_the_bundled_library():
    """The server must not depend on the library by name, because a third party could publish that name."""
    ours = {LIBRARY["project"]["name"], PYPROJECT["project"]["name"]}
    needed = {Requirement(text).name for text in NEEDED}

    assert {Requirement(text).name for text in LIBRARY["project"]["dependencies"]} <= needed
    assert not ours & {*needed, *pins("run.txt"), *pins("dev.txt")}


def test_all_lock_files_pin_the_same_versions():
    """The tests must use the packages of a node, and Locust is installed into the environment of the tests."""
    run, dev, bench = pins("run.txt"), pins("dev.txt"), pins("bench.txt")

    assert [name for name, pin in run.items() if pin != dev[name]._replace(marker=pin.marker)] == []
    assert [name for name in dev.keys() & bench.keys() if dev[name].version != bench[name].version] == []


#: The allowed arguments of `pip install` and `pip download`, without the output and destination flags.
#: Third-party packages must come from a lock file. This project's packages must install without downloads.
LOCKED = re.compile(r"--only-binary :all: --require-hashes --requirement (/src/)?requirements/(run|dev|bench)\.txt")
OURS = re.compile(r"--no-index --no-deps --no-build-isolation (--editable clients/python --editable \.|/src)")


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


@pytest.mark.parametrize(
    ("name", "lock_files", "our_installs"),
    [("Makefile", ["run", "dev", "bench", "run"], 2), ("docker/Dockerfile", ["run"], 1), (".ci/run", [], 0)],
)
def test_only_locked_packages_are_installed(name, lock_files, our_installs):
    """This includes build dependencies."""
    text = (ROOT / name).read_text("utf-8")

    foreign = [what for what in installs(text) if not OURS.fullmatch(what)]

    assert lock_files == [match[2] if (match := LOCKED.fullmatch(what)) else what for what in foreign]
    assert our_installs == len(installs(text)) - len(foreign)
    assert not re.search(r"pip3? (wheel|sync)|\buvx?\b (pip install|run|sync|tool)|easy_install|pipx", text)
