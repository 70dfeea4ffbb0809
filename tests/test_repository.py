"""What stands at the root of the repository says what is there: targets of make, hooks, and the pages for people."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

import server_wheel
from tests.sim.planted import load_bugs
from tests.simulation.planted import load_planted

ROOT = Path(__file__).parent.parent
MAKEFILE = (ROOT / "Makefile").read_text("utf-8")
PAGES = [path.relative_to(ROOT).as_posix() for path in (*ROOT.glob("*.md"), *(ROOT / "docs").glob("*.md"))]

#: By target of make, what `make help` says.
HELP = dict(re.findall(r"^([a-z-]+):.*?## (.+)$", MAKEFILE, re.MULTILINE))


def test_every_target_is_explained_and_phony():
    """A target that is not phony does nothing where a file has its name."""
    targets = re.findall(r"^([a-z-]+):(?!=)", MAKEFILE, re.MULTILINE)
    phony = " ".join(re.findall(r"^\.PHONY: (.*)$", MAKEFILE, re.MULTILINE)).split()

    assert sorted(targets) == sorted(HELP)
    assert sorted(targets) == sorted(phony)


@pytest.mark.parametrize("page", sorted(PAGES))
def test_a_page_names_targets_that_exist(page):
    """In a block of commands, and in a sentence."""
    text = (ROOT / page).read_text("utf-8")

    named = set(re.findall(r"(?:^ *|[`(\"]|&& )make ([a-z][a-z-]+)", text, re.MULTILINE))

    assert named <= set(HELP)


def test_the_image_is_built_from_all_that_the_server_is():
    """An engine sees only what .dockerignore lets through."""
    given = re.findall(r"^!(.+?)/?$", (ROOT / ".dockerignore").read_text("utf-8"), re.MULTILINE)

    needed = {"server_wheel.py", *server_wheel.FILES, *server_wheel.OURS, server_wheel.LIBRARY.as_posix()}
    assert needed <= set(given)


def anchors_of(page: Path) -> set[str]:
    """What code hosts and the site make of its headings."""
    headings = re.findall(r"^#+ (.+)$", page.read_text("utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", ["README.md", "clients/python/README.md"])
def test_links_of_a_page_lead_somewhere(page):
    """(All others are on the site of the docs: tests/test_site.py.)"""
    links = re.findall(r"\]\(([^)#:]*)(?:#([^)]*))?\)", (ROOT / page).read_text("utf-8"))
    targets = [((ROOT / page).parent / name if name else ROOT / page, anchor) for name, anchor in links]

    assert [target for target, _ in targets if not target.exists()] == []
    assert [(target.name, anchor) for target, anchor in targets if anchor and anchor not in anchors_of(target)] == []


@pytest.mark.parametrize("page", sorted(page for page in PAGES if "/" not in page))
def test_files_that_a_page_names_exist(page):
    """What somebody copies from it works."""
    text = (ROOT / page).read_text("utf-8")
    # What is in build/ was made, and may not be there yet.
    folders = "|".join(
        path.name for path in ROOT.iterdir() if path.is_dir() and not path.name.startswith((".", "build"))
    )

    named = re.findall(rf"(?<![\w/.])(?:{folders})/[\w./-]*\w", text)
    modules = [name.replace(".", "/") for name in re.findall(r"-m ((?:tests|bench)[\w.]*)", text)]

    assert [name for name in named if not (ROOT / name).exists()] == []
    assert [name for name in modules if not list((ROOT / name).parent.glob(f"{Path(name).name}*"))] == []


def test_the_planted_bugs_that_a_page_names_are_planted() -> None:
    named = re.findall(r"--bug (\w+)", (ROOT / "CONTRIBUTING.md").read_text("utf-8"))

    assert named and set(named) <= set(load_bugs()) | set(load_planted())


def test_the_hook_before_a_commit_is_make_lint_and_fetches_nothing():
    """Whoever uses pre-commit sees what everybody sees."""
    text = (ROOT / ".pre-commit-config.yaml").read_text("utf-8")

    assert ["local"] == re.findall(r"^ *-? *repo: (.+)$", text, re.MULTILINE)
    assert ["make lint"] == re.findall(r"^ *entry: (.+)$", text, re.MULTILINE)
    assert ["system"] == re.findall(r"^ *language: (.+)$", text, re.MULTILINE)


#: The longest path of a file from the root on. Windows takes 260 characters, and the clone is in some folder, too.
PATH_CHARACTERS_MAX = 120


def test_a_checkout_on_windows_has_the_same_files():
    """A script with CR at its line ends does not run in a container; a name that Windows refuses stops the clone."""
    if shutil.which("git") is None or not (ROOT / ".git").exists():
        pytest.skip("this is no clone")
    listed = subprocess.check_output(["git", "ls-files", "--eol"], cwd=ROOT, text=True).splitlines()
    ends, names = zip(*(line.split("\t") for line in listed), strict=True)
    forbidden = re.compile(r'[<>:"|?*\\]|[. ](/|$)|(^|/)(con|prn|aux|nul|com\d|lpt\d)(\.|/|$)', re.IGNORECASE)

    assert {end for end in ends if not re.match(r"i/(lf|none|-text) .* attr/text=auto eol=lf", end)} == set()
    assert [name for name in names if forbidden.search(name) or len(name) > PATH_CHARACTERS_MAX] == []
    assert len({name.lower() for name in names}) == len(names)
