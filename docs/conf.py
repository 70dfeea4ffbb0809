"""Sphinx configuration for the docs site (`make docs`).

The source folder is the whole repository, so relative links work both on the site and on a code host.
`include_patterns` selects the pages. The site loads nothing from other hosts.
"""

import gc
import re
from html import escape
from pathlib import Path
from typing import Any

from docutils import nodes
from sphinx.application import Sphinx

from mufakat_cli.version import RELEASE

ROOT = Path(__file__).parent.parent

# The build keeps millions of objects until its end, so frequent garbage collections would only cost time.
gc.set_threshold(500_000)

project = "Mufakat"
version = release = RELEASE
copyright = "the authors of Mufakat, under the Apache License 2.0"

extensions = ["myst_parser"]
root_doc = "docs/index"
include_patterns = [
    "docs/**.md", "CHANGELOG.md", ".github/[CS]*.md", "raft/storage/DESIGN.md", "tests/CHECKLIST.md",
    "raft/payloads/DESIGN.md", "raft/admission/DESIGN.md", "raft/health/DESIGN.md", "tests/scenarios/README.md",
    "services/base/node/space/DESIGN.md", "tests/chaos/history/README.md", "tests/lease_model/README.md",
    "services/queue/replicated/delivery/DESIGN.md", "services/queue/replicated/batches/DESIGN.md",
]  # fmt: skip
# The first two patterns match the hidden folders except .github.
exclude_patterns = [".[!g]*", ".git", "build", "**/__pycache__"]
# Generate the same heading anchors as code hosts do.
myst_heading_anchors = 4

html_theme = "furo"
html_title = "Mufakat"
html_favicon = html_logo = "../services/protocols/web/page/logo.svg"
html_theme_options = {
    "light_css_variables": {"color-brand-primary": "#0b6e78", "color-brand-content": "#0b6e78"},
    "dark_css_variables": {"color-brand-primary": "#5cc8d2", "color-brand-content": "#5cc8d2"},
}
html_static_path = ["static"]
html_css_files = ["site.css"]
html_js_files = [("copy.js", {"defer": "defer"})]
templates_path = ["templates"]
html_additional_pages = {"index": "to_the_front_page.html"}
html_copy_source = html_show_sourcelink = html_use_index = html_show_sphinx = False
pygments_style, pygments_dark_style = "default", "github-dark"


def add_sidebar(app: Sphinx, page: str, source: list[str]) -> None:
    """Builds the sidebar from the front page. Each heading becomes a section with the pages that are listed below
    it."""
    if page != root_doc:
        return
    for caption, text in re.findall(r"^## (.+)\n((?:(?!^## ).*\n)*)", source[0], re.MULTILINE):
        entries = re.findall(r"^- \[(.+?)\]\((.+?)\.md\)", text, re.MULTILINE)
        listed = "\n".join(f"{title} <{target}>" for title, target in entries)
        source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{listed}\n```\n"


def collapse_sidebar(app: Sphinx, page: str, template: str, context: dict[str, Any], tree: object) -> None:
    """The sidebar shows only titles. Without `collapse`, Sphinx would first copy all headings for each page."""
    toctree = context["toctree"]
    context["toctree"] = lambda **options: toctree(**options | {"collapse": True})


def inline_drawings(app: Sphinx, tree: nodes.document, page: str) -> None:
    """Inlines SVG images so that they use the colours of the page's light or dark theme."""
    for image in list(tree.findall(nodes.image)):
        if image["uri"].endswith(".svg"):
            drawing = (ROOT / image["uri"]).read_text("utf-8")
            told = f'role="img" aria-label="{escape(image["alt"])}"'
            image.replace_self(nodes.raw("", drawing.replace('role="img"', told, 1), format="html"))


def setup(app: Sphinx) -> None:
    app.connect("source-read", add_sidebar)
    # The theme's handler has the priority 500, and must run later.
    app.connect("html-page-context", collapse_sidebar, priority=400)
    app.connect("doctree-resolved", inline_drawings)
