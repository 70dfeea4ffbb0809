"""Inserts the generated parts into docs/performance.md. Only the text between these markers is replaced:

    <!-- measured: peers -->
    ...
    <!-- end of peers -->
"""

import re
from collections.abc import Callable, Mapping
from pathlib import Path

from bench.report import tables
from bench.report.charts import CHARTS
from bench.report.measured import Measured

PAGE = Path(__file__).resolve().parents[2] / "docs" / "performance.md"
IMAGES = PAGE.parent / "images"
MISSING = "(Not measured yet: `make bench`, `make bench-peers` and `make demo` do it, then `make bench-report`.)"

_PART = re.compile(r"<!-- measured: (?P<name>[a-z]+) -->\n.*?<!-- end of (?P=name) -->", re.DOTALL)
#: Functions that generate the text of each part. The text follows the part's chart, if there is a chart.
_TEXTS: Mapping[str, Callable[[Measured], str]] = {
    "summary": tables.summary,
    "peers": tables.peers,
    "spread": tables.spread,
    "failover": tables.failover,
    "cost": tables.limits,
    "refusals": tables.refusals,
}


def picture(name: str) -> Path:
    return IMAGES / f"performance-{name}.svg"


def filled_in(page: str, measured: Measured | None) -> str:
    """Returns `page` with the generated tables and with links to the existing charts."""
    return _PART.sub(lambda found: _part(found["name"], measured), page)


def _part(name: str, measured: Measured | None) -> str:
    paragraphs = []
    if measured and picture(name).exists():
        paragraphs.append(f"![{CHARTS[name][0]}](images/{picture(name).name})")
    if measured and name in _TEXTS:
        paragraphs.append(_TEXTS[name](measured))
    text = "\n\n".join(filter(None, paragraphs)) or MISSING
    return f"<!-- measured: {name} -->\n\n{text}\n\n<!-- end of {name} -->"
