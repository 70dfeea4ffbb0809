"""Tests that the docs site (`make docs`) builds without warnings and loads no resources from other hosts."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from docs.images.draw import FOLDER, drawings

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Builds the site with the Makefile's options. Warnings report broken links and pages without a sidebar entry."""
    folder = tmp_path_factory.mktemp("site")
    (options,) = re.findall(r"^SITE := \$\(BIN\)/sphinx-build (.*)$", (ROOT / "Makefile").read_text(), re.MULTILINE)
    options = options.replace("build/doctrees", str(folder / "doctrees"))
    command = [Path(sys.executable).with_name("sphinx-build"), *options.split(), ".", folder / "html"]
    assert "" == subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stderr
    return folder / "html"


def test_the_site_builds_without_warnings_and_its_index_leads_to_the_front_page(site):
    (front,) = re.findall(r'url=([\w/.]+)"', (site / "index.html").read_text("utf-8"))

    assert "<h1>Mufakat" in (site / front).read_text("utf-8")


def fetched(page: str) -> Iterator[str]:
    """Yields the URLs that a browser loads automatically for this page."""
    yield from re.findall(r"<(?:script|img|source|iframe)\b[^>]* src=\"([^\"]+)", page)
    yield from re.findall(r"<link\b[^>]* href=\"([^\"]+)", page)


def test_no_page_loads_resources_from_another_host(site):
    """The site must work offline and must not reveal its readers to third parties."""
    pages = list(site.rglob("*.html"))
    styles = [path.read_text("utf-8") for path in site.rglob("*.css")]

    asked = {address for path in pages for address in fetched(path.read_text("utf-8"))}

    assert len(pages) > 20 and any(address.endswith(".css") or ".css?" in address for address in asked)
    assert {address for address in asked if re.match(r"\w+:|//", address)} == set()
    assert [found for text in styles for found in re.findall(r"(?:@import|url\()\W*(?:https?:)?//", text)] == []


def test_the_generated_drawings_are_up_to_date():
    """If this test fails, run `make docs`."""
    drawn = drawings()

    assert drawn == {name: (FOLDER / name).read_text("utf-8") for name in drawn}
