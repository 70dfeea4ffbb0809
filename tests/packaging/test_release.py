"""Tests the rules of `make release` on a small repository. tests/packaging/test_installed.py tests its builds and
checks."""

import re
import signal
import time
from pathlib import Path

import pytest
from packaging.version import Version

from mufakat_cli.version import RELEASE
from release import image, licences, repository, steps, suites
from release.commands import ReleaseError, run
from release.numbering import CHART, PAGES, UPGRADING, VERSION_FILE
from release.repository import plan_release
from release.suites import GATE, NOT_SHIPPED, Suite, suites_of
from tests import nightly
from tests.packaging.clones import ROOT, commit, make_clone, version_of

pytestmark = pytest.mark.long

ENTRIES = "\n### Fixed\n\n- A bug.\n\n## `a6f0564`\n\n- An old entry.\n"


def use_suites(monkeypatch: pytest.MonkeyPatch, script: str) -> None:
    """Replaces the suites with two nightly parts and the gate. `script` runs for each, with its name in `$0`."""
    ignored = {"one": NOT_SHIPPED, "two": NOT_SHIPPED, "gate": ()}
    fakes = [Suite(name, ("sh", "-c", script, name), paths) for name, paths in ignored.items()]
    monkeypatch.setattr(suites, "suites_of", lambda source: fakes)


@pytest.fixture
def clone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Returns a repository whose last release is 90.9.0. Its releases have one small artifact and need no engine."""

    def make_artifacts(plan, source, base, artifacts):
        (artifacts / "package").write_text(version_of(source))
        return {"package": "checked"}

    monkeypatch.setattr(steps, "make_artifacts", make_artifacts)
    use_suites(monkeypatch, "true")
    monkeypatch.setattr(image, "choose_base", lambda plan: "base")
    monkeypatch.setattr(image, "prepare", lambda plan, source, base: (source.parent / "prepared").touch())
    monkeypatch.setenv("MAMBA", "true")
    monkeypatch.setattr(repository, "TOOLS", ("git",))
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


def test_the_arguments_of_make_release_do_not_shorten_a_suite(monkeypatch):
    for name in ("SECONDS", "CYCLES", "ONLY", "SEED", "LEAK"):
        monkeypatch.setenv(name, "1")

    commands = run("make", "--dry-run", "soak", "sim-soak", "check-history", cwd=ROOT)

    assert ["soak", "soak.simulated", "history"] == re.findall(r"-m tests\.chaos\.([\w.]+)[\s\\]*$", commands, re.M)


def test_only_a_real_release_needs_micromamba(clone, monkeypatch):
    monkeypatch.setenv("MAMBA", "missing-mamba")

    assert plan_release(clone, "91.0.0", is_rehearsal=True).is_rehearsal
    with pytest.raises(ReleaseError, match="needs micromamba"):
        plan_release(clone, "91.0.0", is_rehearsal=False)


def test_a_release_needs_the_programs_without_which_tests_are_skipped(clone, monkeypatch):
    monkeypatch.setattr(repository, "TOOLS", ("git", "missing-browser"))

    with pytest.raises(ReleaseError, match="need these programs: missing-browser"):
        plan_release(clone, "91.0.0", is_rehearsal=False)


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
    assert "TESTS.txt: OK\npackage: OK" == run("sha256sum", "-c", "SHA256SUMS", cwd=clone / "dist/90.10.0")
    assert Version("90.10.0") < Version(commit(clone, int(time.time()) + 60)) < Version("90.10.1")


def test_the_logs_of_a_failed_suite_outlast_the_temporary_clone(clone, monkeypatch):
    use_suites(monkeypatch, 'mkdir -p build/$0/run; echo "$0 ran" > build/$0/run/node1.log; [ "$0" != two ]')

    with pytest.raises(ReleaseError, match=r"suites failed: two\."):
        steps.release(plan_release(clone, "91.0.0", is_rehearsal=False))

    assert "two ran\n" == (clone / "dist/91.0.0-failed/two/run/node1.log").read_text()


def test_a_shallow_clone_without_tags_reports_the_new_version(clone, tmp_path_factory):
    steps.release(plan_release(clone, "91.0.0", is_rehearsal=False))
    copy = tmp_path_factory.mktemp("copy")

    run("git", "clone", "--no-tags", "--depth", "1", clone.as_uri(), ".", cwd=copy)

    assert ("", "91.0.0") == (run("git", "tag", cwd=copy), version_of(copy))


@pytest.mark.parametrize(
    ("change", "version", "repeated"),
    [
        ("", "91.0.0", "two"),
        ("mkdir tests; touch tests/test_new.py; echo B >> README.md", "91.0.0", "two gate"),
        ("touch clients/python/new.py", "91.0.0", "one two gate"),
        ("mkdir tests; touch tests/nightly.py", "91.0.0", "one two gate"),
        ("", "92.0.0", "one two gate"),
    ],
)
def test_a_release_resumes_with_the_suites_that_have_not_passed_on_this_code(
    clone, monkeypatch, tmp_path_factory, capsys, change, version, repeated
):
    ran = tmp_path_factory.mktemp("suites") / "ran"
    use_suites(monkeypatch, '[ "$0" != two ]')
    with pytest.raises(ReleaseError, match=r"suites failed: two\."):
        steps.release(plan_release(clone, "91.0.0", is_rehearsal=False))
    run("sh", "-ec", f"{change or 'true'}; git add .; git commit --allow-empty -m B", cwd=clone)
    use_suites(monkeypatch, f'echo "$0" >> {ran}')

    steps.release(plan_release(clone, version, is_rehearsal=False))

    assert repeated.split() == ran.read_text().split()
    for report in (capsys.readouterr().out, (clone / "dist" / version / "TESTS.txt").read_text()):
        assert ["one", "two", "gate"] == re.findall(r"^  (\w+) +passed in", report, re.MULTILINE)


def test_another_clone_resumes_with_the_copied_results(clone, monkeypatch, tmp_path_factory):
    steps.run_in_advance(plan_release(clone, "91.0.0", is_rehearsal=False), ["one", "gate"])
    other = tmp_path_factory.mktemp("other")
    run("sh", "-ec", f"git clone . {other}; cp .git/config {other}/.git; cp -r dist {other}", cwd=clone)
    use_suites(monkeypatch, '[ "$0" = two ]')

    steps.release(plan_release(other, "91.0.0", is_rehearsal=False))

    assert "91.0.0" == version_of(other)


def test_an_interrupted_release_keeps_the_finished_suites(clone, monkeypatch):
    use_suites(monkeypatch, '[ "$0" = one ] || { kill -INT $PPID; exec sleep 60; }')
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            steps.release(plan_release(clone, "91.0.0", is_rehearsal=False))
    finally:
        signal.signal(signal.SIGINT, handler)
    use_suites(monkeypatch, '[ "$0" != one ]')

    steps.release(plan_release(clone, "91.0.0", is_rehearsal=False))

    assert "91.0.0" == version_of(clone)


def test_parts_that_ran_in_advance_make_no_release_and_are_not_repeated(clone, monkeypatch, tmp_path_factory):
    ran = tmp_path_factory.mktemp("suites") / "ran"
    use_suites(monkeypatch, f'[ -e ../prepared ] && echo "$0" >> {ran}')
    plan, before = plan_release(clone, "91.0.0", is_rehearsal=False), state_of(clone)

    with pytest.raises(ReleaseError, match=r"no part `tow`\. Choose from one, two, gate"):
        steps.run_in_advance(plan, ["one", "tow"])
    steps.run_in_advance(plan, ["two"])
    assert (["two"], before) == (ran.read_text().split(), state_of(clone))

    steps.release(plan)
    assert ["two", "one", "gate"] == ran.read_text().split()


def test_a_release_runs_every_nightly_part_the_whole_soak_and_the_gate():
    commands = {suite.name: suite.command for suite in suites_of(ROOT)}

    assert ([*nightly.PARTS, "soak", GATE], ("make", "soak")) == ([*commands], commands["soak"])


def test_a_rehearsal_runs_no_suite_and_leaves_only_its_folder(clone, monkeypatch, capsys):
    use_suites(monkeypatch, "false")
    before = state_of(clone)

    for _ in range(2):
        steps.release(plan_release(clone, "91.0.0", is_rehearsal=True))

    assert before == state_of(clone)
    assert ["91.0.0-rehearsal"] == [path.name for path in (clone / "dist").iterdir()]
    assert "REHEARSAL" in capsys.readouterr().out


@pytest.mark.parametrize("meanwhile", ["", "git commit --allow-empty -m B", "git tag v91.0.0", "echo B >> README.md"])
def test_a_failed_release_leaves_the_repository_as_the_developer_left_it(clone, monkeypatch, meanwhile):
    """Either a suite fails, or the developer's work in the meantime conflicts with the release commit."""
    use_suites(monkeypatch, "true" if meanwhile else "false")
    plan = plan_release(clone, "91.0.0", is_rehearsal=False)
    run("sh", "-ec", meanwhile, cwd=clone)
    before = state_of(clone)

    with pytest.raises(ReleaseError):
        steps.release(plan)

    assert (before, []) == (state_of(clone), [path for path in clone.glob("dist/*") if path != plan.passed])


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
