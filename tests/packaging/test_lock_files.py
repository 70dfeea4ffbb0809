"""Tests that the lock files satisfy pyproject.toml, and that every install command uses them."""

import re
import tomllib
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
LIBRARY = tomllib.loads((ROOT / "clients" / "python" / "pyproject.toml").read_text("utf-8"))

BUILD = PYPROJECT["build-system"]["requires"]
NEEDED = PYPROJECT["project"]["dependencies"]
#: The server includes the library, which declares its own dependencies.
RUN = [*BUILD, *NEEDED, *LIBRARY["project"]["dependencies"]]
EXTRAS = {
    name: [text for text in texts if not text.startswith("mufakat-server[")]
    for name, texts in PYPROJECT["project"]["optional-dependencies"].items()
}
TEST = [*RUN, *EXTRAS["certs"], *EXTRAS["test"]]
DEV = [*TEST, *EXTRAS["dev"]]

#: The supported Python versions and systems, as environments for markers.
PLATFORMS = [
    {"python_version": python, "python_full_version": f"{python}.0", "sys_platform": name, "platform_machine": cpu}
    for python in ("3.14", "3.15")
    for name, cpu in (("linux", "x86_64"), ("darwin", "arm64"), ("darwin", "x86_64"), ("win32", "AMD64"))
]
each_platform = pytest.mark.parametrize("platform", PLATFORMS, ids=lambda platform: " ".join(platform.values()))


def unfolded(text: str) -> Iterator[str]:
    """Returns the lines without comments, with backslash continuations joined."""
    kept = [line for line in text.splitlines() if not line.lstrip().startswith("#")]
    return filter(None, map(str.strip, "\n".join(kept).replace("\\\n", " ").splitlines()))


@cache
def locked(name: str) -> dict[Requirement, list[str]]:
    """Returns the requirements of a lock file with their hashes. pip rejects the file if one package has no hash."""
    found = {}
    for line in unfolded((ROOT / "release" / "requirements" / name).read_text("utf-8")):
        text, *hashes = re.split(r"\s+--hash=", line)
        requirement = Requirement(text)
        assert hashes and [each.operator for each in requirement.specifier] == ["=="], text
        found[requirement] = hashes
    return found


def on(platform: dict[str, str], requirements: Iterable[Requirement]) -> list[Requirement]:
    return [each for each in requirements if each.marker is None or each.marker.evaluate(platform)]


def pins(name: str, platform: dict[str, str] = PLATFORMS[0]) -> dict[str, str]:
    """Returns the version of each package that a lock file installs on the platform."""
    return {canonicalize_name(each.name): str(each.specifier)[2:] for each in on(platform, locked(name))}


@each_platform
def test_the_lock_files_satisfy_pyproject(platform):
    """If this test fails, run `make lock`."""
    for name, needed in {"run.txt": RUN, "test.txt": TEST, "dev.txt": DEV, "bench.txt": EXTRAS["bench"]}.items():
        versions = pins(name, platform)
        for requirement in on(platform, map(Requirement, needed)):
            version = versions[canonicalize_name(requirement.name)]
            assert requirement.specifier.contains(version), f"{requirement}, but {name} has {version}"


@each_platform
@pytest.mark.parametrize("name", ["python-neo-lzf", "theine-core"])
def test_a_package_is_installed_where_it_has_wheels(name, platform):
    """The other tests run on one platform, so they would not notice a wrong marker."""
    assert (name in pins("run.txt", platform)) == (platform["python_version"] != "3.15")


def test_the_main_tests_install_no_browser_site_builder_or_type_checker():
    tools = {"playwright", "sphinx", "mypy", "basedpyright", "pyright"}

    assert tools <= pins("dev.txt").keys() - pins("test.txt").keys()


def test_the_dependencies_page_lists_exactly_the_declared_dependencies():
    tables = (ROOT / "docs/internals/dependencies.md").read_text("utf-8").partition("## What is locked")[0]

    documented = re.findall(r"^\| \[([\w-]+)\]", tables, re.MULTILINE)

    named = {Requirement(text).name for text in DEV} - {Requirement(text).name for text in BUILD}
    assert sorted(documented) == sorted(named)


def test_the_server_declares_the_dependencies_of_the_bundled_library():
    """The server must not depend on the library by name, because a third party could publish that name."""
    ours = {LIBRARY["project"]["name"], PYPROJECT["project"]["name"]}
    needed = {Requirement(text).name for text in NEEDED}

    assert {Requirement(text).name for text in LIBRARY["project"]["dependencies"]} <= needed
    assert not ours & {*needed, *pins("run.txt"), *pins("dev.txt")}


@each_platform
def test_all_lock_files_pin_the_same_versions(platform):
    """The tests must use the packages of a node, and all files are installed into one environment."""
    run, test, dev, bench = (pins(f"{name}.txt", platform) for name in ("run", "test", "dev", "bench"))

    assert run.items() <= test.items() <= dev.items()
    assert [name for name in dev.keys() & bench.keys() if dev[name] != bench[name]] == []


def test_all_lock_files_allow_the_same_files_of_a_package():
    """A missing hash would fail the installation only on the platform of that file."""
    hashes_by_pin = {}
    for name in ("run.txt", "test.txt", "dev.txt"):
        for each, hashes in locked(name).items():
            assert hashes == hashes_by_pin.setdefault((each.name, each.specifier), hashes), f"{each} in {name}"


#: The allowed arguments of `pip install` and `pip download`, without the output and destination flags.
#: Third-party packages must come from a lock file. This project's packages must install without downloads.
LOCKED = re.compile(
    r"(?:--no-deps )?--only-binary :all: --require-hashes --requirement (/src/)?release/requirements/(\w+)\.txt"
)
OURS = re.compile(r"--no-index --no-deps --no-build-isolation (--editable clients/python --editable \.|/src)")
HARMLESS_FLAGS = (
    "--quiet --disable-pip-version-check ",
    "--dest docker/wheels ",
    " --no-compile",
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
    for flags in HARMLESS_FLAGS:
        found = [text.replace(flags, "") for text in found]
    return found


@pytest.mark.parametrize(
    ("name", "lock_files", "our_installs"),
    [("Makefile", ["run", "test", "dev", "bench", "run"], 3), ("docker/Dockerfile", ["run"], 1)],
)
def test_only_locked_packages_are_installed(name, lock_files, our_installs):
    """This includes build dependencies."""
    text = (ROOT / name).read_text("utf-8")

    foreign = [what for what in installs(text) if not OURS.fullmatch(what)]

    assert lock_files == [match[2] if (match := LOCKED.fullmatch(what)) else what for what in foreign]
    assert our_installs == len(installs(text)) - len(foreign)
    assert not re.search(r"pip3? (wheel|sync)|\buvx?\b (pip install|run|sync|tool)|easy_install|pipx", text)


def test_the_gate_installs_only_locked_packages():
    text = (ROOT / ".ci/run").read_text("utf-8")

    assert "locked=(--quiet --only-binary :all: --require-hashes)" in text
    assert {what.split()[0] for what in installs(text)} == {'"${locked[@]}"'}
    assert not re.search(r"pip3? (wheel|sync)|\buvx?\b (run|sync|tool)|easy_install|pipx", text)
