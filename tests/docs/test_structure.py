"""Tests the links to and within the manual, and that its index lists every page."""

import re
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
PAGES = sorted(DOCS.rglob("*.md"))


@cache
def prose_of(page):
    return re.sub(r"^```.*?^```", "", page.read_text("utf-8"), flags=re.MULTILINE | re.DOTALL)


def resolves(page, anchor):
    """Code hosts and the site generate the anchors from the headings."""
    if not anchor or not page.exists():
        return page.exists()
    headings = re.findall(r"^#+ (.+)$", prose_of(page.resolve()), re.MULTILINE)
    return anchor in {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_links_resolve_on_a_code_host():
    broken = [
        (page.name, name, anchor)
        for page in (*PAGES, *ROOT.glob("*.md"), ROOT / "clients/python/README.md")
        for name, anchor in re.findall(r"\]\(([^)#:]*)(?:#([^)]*))?\)", prose_of(page))
        if not resolves(page.parent / (name or page.name), anchor)
    ]

    assert broken == []


@pytest.mark.long
def test_messages_alerts_and_comments_name_existing_pages():
    named = {
        found
        for folder in ("bench", "clients", "common", "docker", "raft", "release", "services", "tests")
        for suffix in ("py", "md", "yml", "yaml", "js", "html", "service")
        for file in (ROOT / folder).rglob(f"*.{suffix}")
        if file.is_file() and not {"vendor", "node_modules", "released"} & {*file.relative_to(ROOT).parts}
        for found in re.findall(r"docs/([\w/-]+\.md)(?:#([\w-]+))?", file.read_text("utf-8"))
    }

    assert ("operate/alerts.md", "mufakatnodedown") in named
    assert [(name, anchor) for name, anchor in named if not resolves(DOCS / name, anchor)] == []


def test_the_index_lists_each_page_under_the_name_of_its_folder():
    """The README links to the index, so every page is within two links."""
    listed = {DOCS / "index.md"}
    for section in prose_of(DOCS / "index.md").split("\n## ")[1:]:
        listed.update(DOCS / name for name in re.findall(rf"\(({section.split()[0].lower()}/.+?)\)", section))

    assert listed == {*PAGES}
    assert "(docs/index.md)" in prose_of(ROOT / "README.md")
