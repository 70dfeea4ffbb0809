"""Tests the files at the repository root: make targets and the references in Markdown pages."""

import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from release.packages import SERVER_PACKAGES
from tests.simulation.planted import load_bugs

ROOT = Path(__file__).parent.parent
MAKEFILE = "".join(
    (ROOT / name).read_text("utf-8") for name in ("Makefile", "tests/faults.mk", "bench/benchmarks.mk")
)
TOP_PAGES = [*sorted(path.name for path in ROOT.glob("*.md")), ".github/CONTRIBUTING.md", ".github/SECURITY.md"]
PAGES = [*(ROOT / name for name in TOP_PAGES), *ROOT.glob("docs/**/*.md")]

#: The help text of each make target.
HELP = dict(re.findall(r"^([a-z-]+):.*?## (.+)$", MAKEFILE, re.MULTILINE))

needs_clone = pytest.mark.skipif(
    shutil.which("git") is None or not (ROOT / ".git").exists(), reason="the test reads the list of files from git"
)


def test_every_target_has_help_and_is_phony():
    """make skips a target that is not phony if a file with that name exists."""
    targets = re.findall(r"^([a-z-]+):(?!=)", MAKEFILE, re.MULTILINE)
    phony = " ".join(re.findall(r"^\.PHONY: (.*)$", MAKEFILE, re.MULTILINE)).split()

    assert sorted(targets) == sorted(phony) == sorted(["help", *HELP])


def shown_by(target: str) -> list[str]:
    """Returns the targets that a help target lists."""
    command = ["make", "--no-print-directory", target]
    printed = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout
    return re.findall(r"^  make (\S+)", printed, re.MULTILINE)


def test_the_help_leads_to_every_target():
    first = shown_by("help")

    listed = [name for each in first for name in (shown_by(each) if each.startswith("help-") else [each])]

    assert listed == [*HELP]


def test_make_targets_in_the_docs_and_the_workflows_exist():
    """Only code counts, because a line of prose may begin with "make room"."""
    code = [each for page in PAGES for each in re.findall(r"(?s)```.*?```|`[^`]+`", page.read_text("utf-8"))]
    text = "\n".join([*code, *(path.read_text("utf-8") for path in ROOT.glob(".github/workflows/*"))])

    named = set(re.findall(r"(?:^ *|[`(\"]|&& |-rfEs )make ([a-z][a-z-]+)", text, re.MULTILINE))

    assert {"up", "sim-shell", "soak"} <= named <= {"help", *HELP, *shown_by("help")}


def test_dockerignore_includes_all_sources_of_the_server():
    """The container engine receives only the files that .dockerignore allows."""
    given = re.findall(r"^!(.+?)/?$", (ROOT / ".dockerignore").read_text("utf-8"), re.MULTILINE)

    wheel = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["tool"]["hatch"]["build"]["targets"]["wheel"]
    needed = ("pyproject.toml", "README.md", "LICENSE", wheel["hooks"]["custom"]["path"], *wheel["only-include"])
    assert [name for name in needed if not any(Path(name).is_relative_to(each) for each in given)] == []


@pytest.mark.parametrize("page", TOP_PAGES)
def test_paths_in_top_level_pages_exist(page):
    text = (ROOT / page).read_text("utf-8")
    # build/ and dist/ contain generated files, which may not exist yet.
    folders = "|".join(path.name for path in ROOT.glob("[!.]*/") if path.name not in ("build", "dist"))

    named = re.findall(rf"(?<![\w/.])(?:{folders})/[\w./-]*\w", text)
    modules = [name.replace(".", "/") for name in re.findall(r"-m ((?:tests|bench)[\w.]*)", text)]

    assert [name for name in named if not (ROOT / name).exists()] == []
    assert [name for name in modules if not list((ROOT / name).parent.glob(f"{Path(name).name}*"))] == []


def test_planted_bugs_in_the_contributing_guide_exist() -> None:
    named = re.findall(r"--bug (\w+)", (ROOT / ".github/CONTRIBUTING.md").read_text("utf-8"))

    assert named and set(named) <= set(load_bugs())


#: Maximum path length relative to the repository root. Windows allows 260 characters, including the clone's path.
PATH_CHARACTERS_MAX = 120
PORTABLE_ENDS = r"i/(lf|none|-text) .* attr/text=auto eol=lf"


@pytest.mark.long
@needs_clone
def test_a_checkout_on_windows_has_the_same_files():
    """A script with CRLF line endings fails in a container, and a name that Windows rejects breaks the clone."""
    listed = subprocess.check_output(["git", "ls-files", "--eol"], cwd=ROOT, text=True).splitlines()
    ends, names = zip(*(line.split("\t") for line in listed), strict=True)
    forbidden = re.compile(r'[<>:"|?*\\]|[. ](/|$)|(^|/)(con|prn|aux|nul|com\d|lpt\d)(\.|/|$)', re.IGNORECASE)

    others = [name for end, name in zip(ends, names, strict=True) if not re.match(PORTABLE_ENDS, end)]
    # These are links. Windows may check them out as text files, so no build may need them (tests/packaging).
    assert others == [f"mufakat_server/{name}" for name in SERVER_PACKAGES]
    assert [name for name in names if forbidden.search(name) or len(name) > PATH_CHARACTERS_MAX] == []
    assert len({name.lower() for name in names}) == len(names)


@pytest.mark.nightly
@needs_clone
def test_pyright_resolves_the_imports_of_a_fresh_clone(tmp_path):
    """Only files that git knows are copied, and pyright does not see the installed packages."""
    subprocess.run(["git", "checkout-index", "--all", f"--prefix={tmp_path}/"], cwd=ROOT, check=True)
    (tmp_path / "probe.py").write_text("import mufakat_server.raft.missing\n")
    files = ("services/app.py", "services/cli/main.py", "raft/node/node.py", "probe.py")
    command = (sys.executable, "-m", "basedpyright", "--pythonpath", sys._base_executable, *files)

    printed = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True).stdout

    unresolved = re.findall(r'Import "((?:mufakat|\.)\S*)" could not be resolved', printed)
    assert unresolved == ["mufakat_server.raft.missing"]


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("kill-leader cache", "Write GROUP=cache"),
        ("kill-leader group=cache", "`group` in upper case"),
        ("kill-leader NODE=cache1", "takes GROUP=lock|queue|cache, not a node"),
        ("kill-leader start NODE=cache1", "kill cache1`"),
        ("kill-leader cache1", "`cache1` is no target"),
        ("kill-leader locks", "`locks` is no target"),
        ("kill-leader GROUPS=cache", "in the singular"),
        ("scale GROUP=cache 5", "`5` is no target"),
        ("scale NODE=cache1 N=5", "not a node"),
        ("down NODE=cache1", "stops all nodes"),
        ("down lock", "stops all nodes"),
        ("release VERSION=1.2.3 TESTS=skip", "`make rehearsal`"),
        ("start cache1", "Write NODE=cache1"),
        ("start", "`make start NODE=node1`"),
        ("scale GROUP=cache n=5", "`n` in upper case"),
    ],
)
def test_a_mistyped_make_command_does_nothing(words, advice):
    """Otherwise make would use the defaults, and kill the leader of another group."""
    ended = subprocess.run(["make", "--dry-run", *words.split()], cwd=ROOT, capture_output=True, text=True)

    assert ended.returncode == 2
    assert advice in ended.stderr
    assert "mufakat" not in ended.stdout.replace(str(ROOT), "")


@pytest.mark.parametrize("words", ["down up", "kill-leader logs GROUP=cache NODE=cache1", "down up logs NODE=node1"])
def test_make_commands_can_be_combined(words):
    subprocess.run(["make", "--dry-run", *words.split()], cwd=ROOT, capture_output=True, check=True)
