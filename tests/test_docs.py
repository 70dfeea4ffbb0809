"""Tests that the docs match the code for operations, error reasons, metrics and limits.

tests/cluster/test_config_consistency.py does the same for settings and commands.
"""

import re
from pathlib import Path

import pytest

from docs import tables
from mufakat_server.common.config import Settings
from mufakat_server.common.json import LEVELS_MAX
from mufakat_server.common.metrics import Metrics
from mufakat_server.services.api.errors import REFUSALS
from mufakat_server.services.http.stream import stream
from mufakat_server.services.operations import maintenance
from mufakat_server.services.redis import tracking
from mufakat_server.services.replicated import idempotency

ROOT = Path(__file__).parent.parent
REFERENCE = (ROOT / "docs" / "http-api.md").read_text()


def test_generated_tables_are_up_to_date():
    """If this test fails, run `make docs`. It updates only the pages in `tables.PAGES`."""
    marked = {path.name for path in (ROOT / "docs").glob("*.md") if "<!-- end -->" in path.read_text()}

    assert marked == set(tables.PAGES)
    assert [page for page in tables.PAGES if tables.page(page) != (ROOT / "docs" / page).read_text()] == []


def test_every_family_of_operations_has_a_table():
    for family in tables.families():
        assert f"<!-- operations of {family} -->" in REFERENCE
    assert "<!-- refusals -->" in REFERENCE


def test_the_reference_names_every_metric_with_its_labels():
    table = REFERENCE.partition("### Metrics")[2].partition("\n## ")[0]
    named = " ".join(re.findall(r"^\|([^|]*)\|", table, re.MULTILINE))
    documented = sorted(re.findall(r"`([^`]+)`", named))

    labels = {family.name: ",".join(family.label_names) for family in Metrics()._families}
    assert documented == sorted(name + (f"{{{of_it}}}" if of_it else "") for name, of_it in labels.items())


@pytest.mark.parametrize(
    "sentence",
    [
        f"| pending requests on one [stream](http-api.md#the-stream) | {stream.REQUESTS_MAX:,} |",
        f"| Redis clients that use `BCAST` | {tracking.BROADCASTS_MAX} |",
        f"| backups and hashes at one time | {maintenance.COPIES_MAX} |",
        f"has 1 to {Settings().name_bytes_max} bytes in UTF-8",
        f"has up to {Settings().value_bytes_max} bytes (1 MiB) of JSON",
        f"a request up to {Settings().body_bytes_max} (1.25 MiB)",
        f"JSON may be {LEVELS_MAX} levels deep",
        f"its response is stored for {idempotency.KEEP_MS // 60_000} minutes",
    ],
)
def test_the_limits_page_matches_the_constants_in_the_code(sentence):
    """These numbers are not part of a generated table."""
    assert sentence in " ".join((ROOT / "docs" / "limits.md").read_text().split())


@pytest.mark.parametrize("walk", ["## One write", "## One read"])
def test_the_design_walkthroughs_name_existing_files_once_each(walk):
    """A newcomer reads the files in this order."""
    text = (ROOT / "docs" / "design.md").read_text().partition(f"{walk}\n")[2].partition("\n## ")[0]
    files = re.findall(r"`((?:common|raft|services)/[\w/]+\.py)`", text)

    assert files
    assert [name for name in files if not (ROOT / name).exists()] == []
    assert sorted(files) == sorted(set(files))


def test_the_clients_page_lists_every_error_reason_with_its_status():
    page = (ROOT / "docs" / "http-clients.md").read_text()
    rows = re.findall(r"^\| ([\d, ]+) \| ([`\w, ]+) \|", page, re.MULTILINE)
    told = {reason: statuses for statuses, reasons in rows for reason in re.findall(r"\w+", reasons)}

    assert told.keys() == REFUSALS.keys()
    assert [reason for reason, refusal in REFUSALS.items() if str(refusal.status) not in told[reason]] == []
