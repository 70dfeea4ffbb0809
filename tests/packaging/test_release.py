"""Tests the rules of `make release` on a small repository. tests/packaging/test_installed.py tests its builds and
checks."""

import re
import time
from pathlib import Path

import pytest
from packaging.version import Version

from mufakat_cli.version import RELEASE
from release import checks, image, licences, repository, steps
from release.commands import ReleaseError, run
from release.numbering import CHART, PAGES, UPGRADING, VERSION_FILE
from release.repository import plan_release
from tests.packaging.clones import ROOT, commit, make_clone, version_of

pytestmark = pytest.mark.long

ENTRIES = "\n### Fixed\n\n- A bug.\n\n## `a6f0564`\n\n- An old entry.\n"


def use_checks(monkeypatch: pytest.MonkeyPatch, script: str) -> None:
    """Replaces the checks with two others. `script` runs for each, with its name in `$0`."""
    monkeypatch.setattr(checks, "CHECKS", {name: ("sh", "-c", script, name) for name in ("one", "two")})


@pytest.fixture
def clone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Returns a repository whose last release is 90.9.0. Its releases have one small artifact and need no engine."""

    def make_artifacts(plan, source, base, artifacts):
        (artifacts / "package").write_text(version_of(source))
        return {"package": "checked"}

    monkeypatch.setattr(steps, "make_artifacts", make_artifacts)
    use_checks(monkeypatch, "true")
    monkeypatch.setattr(image, "choose_base", lambda plan: "base")
    monkeypatch.setattr(image, "prepare", lambda plan, source, base: None)
    monkeypatch.setattr(repository, "TOOLS", ())
    (tmp_path / "CHANGELOG.md").write_text(f"# Changelog\n\n## Unreleased\n{ENTRIES}")
    (tmp_path / UPGRADING).parent.mkdir(parents=True)
    (tmp_path / UPGRADING).write_text("| unreleased | 3 | 14 |\n")
    run("git", "tag", "v90.9.0", cwd=make_clone(tmp_path, ".gitignore", VERSION_FILE, CHART, *PAGES))
    return tmp_path


def state_of(clone: Path) -> str:
    """Returns the branches, the tags, and the uncommitted changes outside the output folders."""
    return run("sh", "-c", "git show-ref --head; git status --porcelain --ignored -- :!dist; git diff", cwd=clone)


@pytest.mark.parametrize(
    ("version", "before", "reason"),
    [
        ("", "", "The version is missing. After 90.9.0, use VERSION=90.10.0, or 90.9.1"),
        *((version, "", "not a semantic version") for version in ("91.0", "v91.0.0", "91.00.0")),
        ("91.0.0-rc.1", "", "pre-release"),
        ("90.9.0", "", "not higher"),
        ("0.1.0", "git tag -d v90.9.0", "not higher"),
        ("91.0.0", "touch new.py", "working tree has changes"),
        ("91.0.0", "printf '## Unreleased\\n## 90.9.0\\n- Old.\\n' > CHANGELOG.md; git commit -am A", "no entries"),
        ("91.0.0", "git checkout --detach", "detached"),
        ("91.0.0", "mkdir -p dist/91.0.0", "already exists"),
    ],
)
def test_a_wrong_request_is_refused(clone, version, before, reason):
    run("sh", "-ec", before, cwd=clone)

    with pytest.raises(ReleaseError, match=reason):
        plan_release(clone, version, is_rehearsal=False)


def test_a_release_needs_the_programs_without_which_tests_are_skipped(clone, monkeypatch):
    monkeypatch.setattr(repository, "TOOLS", (("missing", "git"), ("missing", "absent")))

    with pytest.raises(ReleaseError, match=r"need these programs: missing or absent\."):
        plan_release(clone, "91.0.0", is_rehearsal=True)


@pytest.mark.parametrize("target", ["release", "rehearsal"])
def test_only_the_target_rehearsal_rehearses(target):
    commands = run("make", "--dry-run", target, "VERSION=91.0.0", cwd=ROOT)

    assert commands.count("--rehearse") == 2 * (target == "rehearsal")


def test_a_release_adds_a_tagged_commit_with_its_version_and_heading(clone):
    steps.release(plan_release(clone, "90.10.0", is_rehearsal=False))

    changelog = re.sub(r"\d{4}-\d\d-\d\d", "DATE", (clone / "CHANGELOG.md").read_text())
    assert f"# Changelog\n\n## Unreleased\n\n## 90.10.0 - DATE\n{ENTRIES}" == changelog
    assert "v90.10.0" == run("git", "describe", "--dirty", cwd=clone)
    assert "90.10.0" == version_of(clone) == (clone / "dist/90.10.0/package").read_text()
    assert "| 90.10.0 | 3 | 14 |\n" == (clone / UPGRADING).read_text()
    for page in PAGES:
        assert "90.10.0" in (text := (clone / page).read_text())
        assert not re.search(rf"(?<![\d.]){re.escape(RELEASE)}", text)
    assert "\nversion: 90.10.0\n" in (clone / CHART).read_text()
    assert "package: OK" == run("sha256sum", "-c", "SHA256SUMS", cwd=clone / "dist/90.10.0")
    assert Version("90.10.0") < Version(commit(clone, int(time.time()) + 60)) < Version("90.10.1")


def test_a_shallow_clone_without_tags_reports_the_new_version(clone, tmp_path_factory):
    steps.release(plan_release(clone, "91.0.0", is_rehearsal=False))
    copy = tmp_path_factory.mktemp("copy")

    run("git", "clone", "--no-tags", "--depth", "1", clone.as_uri(), ".", cwd=copy)

    assert ("", "91.0.0") == (run("git", "tag", cwd=copy), version_of(copy))


def test_a_rehearsal_runs_all_checks_and_leaves_only_its_folder(clone, monkeypatch, tmp_path_factory, capsys):
    ran = tmp_path_factory.mktemp("checks") / "ran"
    use_checks(monkeypatch, f'echo "$0 $(git describe)" >> {ran}')
    before = state_of(clone)

    for _ in range(2):
        steps.release(plan_release(clone, "91.0.0", is_rehearsal=True))

    assert ["one v91.0.0", "two v91.0.0"] * 2 == ran.read_text().splitlines()
    assert before == state_of(clone)
    assert ["91.0.0-rehearsal"] == [path.name for path in (clone / "dist").iterdir()]
    assert "REHEARSAL" in capsys.readouterr().out


@pytest.mark.parametrize("meanwhile", ["", "git commit --allow-empty -m B", "git tag v91.0.0", "echo B >> README.md"])
def test_a_failed_release_leaves_the_repository_as_the_developer_left_it(clone, monkeypatch, meanwhile):
    """Either a check fails, or the developer's work in the meantime conflicts with the release commit."""
    use_checks(monkeypatch, "true" if meanwhile else "false")
    plan = plan_release(clone, "91.0.0", is_rehearsal=False)
    run("sh", "-ec", meanwhile, cwd=clone)
    before = state_of(clone)

    with pytest.raises(ReleaseError):
        steps.release(plan)

    assert (before, []) == (state_of(clone), list(clone.glob("dist/*")))


@pytest.mark.parametrize("field", ["License-Expression: MIT AND GPL-3.0-only", "License: Ask us", "Summary: None"])
def test_an_unknown_licence_stops_the_release(field, tmp_path):
    folder = tmp_path / "lib/python3.14/site-packages/odd-1.0.dist-info"
    folder.mkdir(parents=True)
    (folder / "METADATA").write_text(f"Name: odd\nVersion: 1.0\n{field}\n")

    with pytest.raises(ReleaseError, match=r"licence of odd 1\.0"):
        licences.installed(tmp_path)


def test_the_browser_libraries_have_known_licences_and_their_listed_versions():
    """The file of htm does not state its version."""
    folders = sorted((ROOT / licences.VENDOR).iterdir())

    for library, folder in zip(licences.vendored(ROOT), folders, strict=True):
        assert folder.name == "htm-preact" or any(library.version in path.read_text() for path in folder.glob("*.js"))
