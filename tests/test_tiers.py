"""Tests that each test runs in exactly one tier, and that the nightly runner chooses and reports its parts."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from release.numbering import VERSION_FILE
from tests import durations, nightly, selection
from tests.nightly import ROOT, Part
from tests.packaging.clones import make_clone

MODULES = {
    "test_mixed.py": (
        "def test_main(): pass\n"
        "@pytest.mark.long\ndef test_long(): pass\n"
        "@pytest.mark.long\n@pytest.mark.nightly\ndef test_nightly(): pass\n"
    ),
    "slow/conftest.py": "print('imported slow')\n",
    "slow/test_slow.py": "pytestmark = [\n    pytest.mark.cluster,\n    pytest.mark.long,\n]\ndef test_module(): 0\n",
    "test_image.py": "pytestmark = pytest.mark.docker\ndef test_docker(): pass\n",
}


def run_pytest(folder: Path, *options: str) -> subprocess.CompletedProcess[str]:
    """Runs the tests of the folder with `selection` as the only plugin."""
    shutil.copy(selection.__file__, folder)
    command = [sys.executable, "-m", "pytest", "-p", "selection", "--disable-warnings", *options]
    environ = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONWARNINGS": "ignore"}
    return subprocess.run(command, cwd=folder, env=environ, stdout=subprocess.PIPE, text=True)


@pytest.mark.long
@pytest.mark.parametrize(
    ("tier", "tests"),
    [("main", ["main"]), ("long", ["module", "long"]), ("nightly", ["nightly"]), ("docker", ["docker"])],
)
def test_a_tier_runs_only_its_own_tests(tier, tests, tmp_path):
    (tmp_path / "slow").mkdir()
    for name, text in MODULES.items():
        (tmp_path / name).write_text(f"import pytest\n{text}")

    done = run_pytest(tmp_path, "--tier", tier, "--collect-only", "-qs")

    assert done.returncode == 0
    assert [line.partition("::test_")[2] for line in done.stdout.splitlines() if "::" in line] == tests
    assert ("imported slow" in done.stdout) == (tier != "main")


@pytest.mark.long
@pytest.mark.parametrize(("body", "code"), [("pass", 0), ("pytest.skip()", 1)])
def test_a_run_in_which_all_tests_are_skipped_can_fail(body, code, tmp_path):
    (tmp_path / "test_one.py").write_text(f"import pytest\ndef test_one(): {body}\n")

    assert run_pytest(tmp_path, "--no-empty-run").returncode == code


@pytest.mark.long
@pytest.mark.parametrize(
    ("tier", "pattern", "printed"),
    [("main", "a*", "2 passed"), ("nightly", "a*", "1 passed"), ("main", "c", "test_one has no case 'c'")],
)
def test_only_the_named_cases_stay_in_the_gate(tier, pattern, printed, tmp_path):
    marks = f"@mark.nightly_except('{pattern}')\n@mark.parametrize('case', ['a1', 'a2', 'b'])"
    (tmp_path / "test_one.py").write_text(f"from pytest import mark\n{marks}\ndef test_one(case): pass\n")

    assert printed in run_pytest(tmp_path, "--tier", tier).stdout


def test_durations_are_added_up_by_folder_and_by_test(tmp_path):
    (report := tmp_path / "report.xml").write_text("""<testsuite>
        <testcase classname="tests.test_a" name="test_one@tests/test_a.py" time="1"/>
        <testcase classname="tests.raft.core.test_b" name="test_two[x]@clusters" time="2"/>
        <testcase classname="tests.raft.core.test_b" name="test_two[y]" time="3"/>
    </testsuite>""")

    lines = durations.summary([report, report]).splitlines()

    assert [line.split()[::2] for line in lines if " s  " in line] == [
        ["10", "tests/raft/"],
        ["2", "tests/"],
        ["10", "tests/raft/core/test_b.py::test_two"],
        ["2", "tests/test_a.py::test_one"],
    ]


def test_a_failed_nightly_part_fails_the_run_but_does_not_stop_it(monkeypatch, capsys):
    parts = {"first": Part([("false",), ("true",)], ""), "second": Part([("true",)], "")}
    monkeypatch.setattr(nightly, "PARTS", parts)

    assert (nightly.main([]), nightly.main(["second"])) == (1, 0)

    results = [line.split()[::3] for line in capsys.readouterr().out.splitlines() if " min " in line]
    assert results == [["first", "FAILED"], ["second", "passed"], ["second", "passed"]]


def test_a_mistyped_nightly_part_runs_nothing(capsys):
    with pytest.raises(SystemExit, match="2"):
        nightly.main(["bugs", "dokcer"])

    printed = capsys.readouterr()
    assert printed.out == "" and "there is no part `dokcer`" in printed.err


def test_the_nightly_parts_name_existing_paths_and_the_whole_product():
    named = {path for part in nightly.PARTS.values() for path in part.exercises.split()}
    product = [path for name in ("raft", "common", "services", "clients") for path in (ROOT / name).rglob("[!_]*.py")]
    paths = [path.relative_to(ROOT) for path in product]

    assert [path for path in named if not (ROOT / path).exists()] == []
    assert [path for path in paths if named.isdisjoint(map(str, (path, *path.parents)))] == []


def test_a_range_of_commits_selects_the_parts_whose_folders_it_changed(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(nightly, "ROOT", make_clone(tmp_path, VERSION_FILE, "tests/lease_model/__init__.py"))
    script = """
        git switch -c other; mkdir raft; touch raft/new.py; git add .; git commit -m "Only on another branch"
        git switch -; mkdir -p docker services/protocols/web; touch docker/README.md; git add .; git commit -m Page
        git mv tests/lease_model/__init__.py services/protocols/web; git commit -m Move
    """
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=True, capture_output=True)

    for commits in ("HEAD~2..HEAD~1", "other..HEAD"):
        assert nightly.main(["--affected-by", commits, "--list"]) == 0
    for commits in ("mian..HEAD", "HEAD..HEAD~1"):
        with pytest.raises(SystemExit, match="2"):
            nightly.main(["--affected-by", commits])

    printed = capsys.readouterr()
    assert [*map(json.loads, printed.out.splitlines())] == [[], ["browser", "released", "leases", "memory"]]
    assert "`mian..HEAD` has no changes" in printed.err
