"""Validates the version number of a release, and writes it into the files that state it."""

import re
import time
from collections.abc import Iterable
from pathlib import Path

from release.commands import ReleaseError

VERSION_FILE = "clients/python/mufakat_cli/version.py"
CHANGELOG = "CHANGELOG.md"
CHART = "docker/kubernetes/Chart.yaml"
#: This page has the table of formats. A release gives its number to the row "unreleased".
UPGRADING = "docs/operate/upgrading.md"
#: These pages say "The version is 1.2.3", or use it as the tag of an image.
PAGES = ("README.md", "docs/concepts/guarantees.md", "docs/operate/kubernetes.md", "docs/operate/kustomize.md")

#: The semantic versions that are also normalized versions of Python packages (PEP 440).
_NUMBER = r"(?:0|[1-9][0-9]*)"
_VERSION = rf"{_NUMBER}\.{_NUMBER}\.{_NUMBER}"
_RELEASE = re.compile(r'^RELEASE = "(.*)"$', re.MULTILINE)
_RELEASE_SECONDS = re.compile(r"^RELEASE_SECONDS = \d+$", re.MULTILINE)
_IN_PAGE = re.compile(rf"(The version is |/mufakat:|image\.tag=|newTag: ){_VERSION}")
_UNRELEASED = re.compile(r"^## Unreleased\n(?P<entries>(?:(?!## ).*\n)*)", re.MULTILINE)


def tag_of(version: str) -> str:
    return f"v{version}"


def last_release(source: Path, tags: Iterable[str]) -> str:
    """Returns the highest released version. The tags count too, because this branch may lack the last release."""
    tagged = [tag.removeprefix("v") for tag in tags if re.fullmatch(tag_of(_VERSION), tag)]
    stated: list[str] = _RELEASE.findall((source / VERSION_FILE).read_text("utf-8"))
    return max(stated + tagged, key=_numbers)


def check_version(version: str, last: str) -> None:
    """Raises ReleaseError unless `version` can follow the release `last`."""
    major, minor, patch = _numbers(last)
    advice = f"After {last}, use VERSION={major}.{minor + 1}.0, or {major}.{minor}.{patch + 1} for fixes only."
    if not version:
        raise ReleaseError(f"The version is missing. {advice}")
    if re.fullmatch(rf"{_VERSION}[-+].+", version):
        raise ReleaseError(f"{version} has a pre-release or build suffix, which is not supported. {advice}")
    if not re.fullmatch(_VERSION, version):
        raise ReleaseError(f"{version!r} is not a semantic version of the form MAJOR.MINOR.PATCH. {advice}")
    if _numbers(version) <= _numbers(last):
        raise ReleaseError(f"{version} is not higher than the last release. {advice}")


def check_changelog(source: Path) -> None:
    """Raises ReleaseError unless the changelog has an unreleased entry."""
    section = _UNRELEASED.search((source / CHANGELOG).read_text("utf-8"))
    if section is None or not re.search(r"^- ", section["entries"], re.MULTILINE):
        raise ReleaseError(f"{CHANGELOG} has no entries under the heading `## Unreleased`.")


def write_version(source: Path, version: str, seconds: int) -> None:
    """Edits the files for a release commit. The commit time must be `seconds`, which identifies that commit."""
    date = time.strftime("%Y-%m-%d", time.gmtime(seconds))
    _replace(source / VERSION_FILE, _RELEASE, f'RELEASE = "{version}"')
    _replace(source / VERSION_FILE, _RELEASE_SECONDS, f"RELEASE_SECONDS = {seconds}")
    _replace(source / CHANGELOG, _UNRELEASED, f"## Unreleased\n\n## {version} - {date}\n\\g<entries>")
    _replace(source / CHART, re.compile(rf"(?<=^version: ){_VERSION}", re.MULTILINE), version)
    _replace(source / UPGRADING, re.compile(r"^\| unreleased \|", re.MULTILINE), f"| {version} |")
    for page in PAGES:
        _replace(source / page, _IN_PAGE, rf"\g<1>{version}", count=0)


def _replace(path: Path, old: re.Pattern[str], new: str, count: int = 1) -> None:
    path.write_text(old.sub(new, path.read_text("utf-8"), count=count), "utf-8")


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, version.split(".")))
