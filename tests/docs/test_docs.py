"""Tests that the docs match the code for operations, error reasons, metrics, limits and settings.

tests/cluster/test_config_consistency.py does the same for commands.
"""

import re
from pathlib import Path

import pytest

from docs import tables
from mufakat_server.common.json import LEVELS_MAX
from mufakat_server.common.settings.config import SETTINGS, Settings
from mufakat_server.common.settings.variable_names import COMMAND_VARIABLES
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.base.api.errors import REFUSALS
from mufakat_server.services.base.node import operator_state
from mufakat_server.services.base.replicated import idempotency
from mufakat_server.services.protocols.http.stream import stream
from mufakat_server.services.protocols.redis.client_state import tracking
from tests.helpers import numbers_about

ROOT = Path(__file__).parents[2]
REFERENCE = (ROOT / "docs/reference/http-api.md").read_text()


def test_generated_tables_are_up_to_date():
    """If this test fails, run `make docs`. It updates only the pages in `tables.PAGES`."""
    marked = {path for path in (ROOT / "docs").rglob("*.md") if "<!-- end -->" in path.read_text()}

    assert marked == {ROOT / "docs" / page for page in tables.PAGES}
    assert [page for page in tables.PAGES if tables.page(page) != (ROOT / "docs" / page).read_text()] == []


def test_every_family_of_operations_has_a_table():
    for family in tables.families():
        assert f"<!-- operations of {family} -->" in REFERENCE
    assert "<!-- refusals -->" in REFERENCE


def test_the_metrics_page_names_every_metric_with_its_labels():
    table = (ROOT / "docs/reference/metrics.md").read_text()
    named = " ".join(re.findall(r"^\|([^|]*)\|", table, re.MULTILINE))
    documented = sorted(re.findall(r"`([^`]+)`", named))

    labels = {family.name: ",".join(family.label_names) for family in Metrics()._families}
    assert documented == sorted(name + (f"{{{of_it}}}" if of_it else "") for name, of_it in labels.items())


@pytest.mark.parametrize(
    ("topic", "number"),
    [
        ("stream", stream.REQUESTS_MAX),
        ("BCAST", tracking.BROADCASTS_MAX),
        ("backups", operator_state.COPIES_MAX),
        ("UTF-8", Settings().name_bytes_max),
        ("message", Settings().value_bytes_max),
        ("request", Settings().body_bytes_max),
        ("JSON", LEVELS_MAX),
        ("Idempotency-Key", idempotency.KEEP_MS // 60_000),
    ],
)
def test_the_limits_page_matches_the_constants_in_the_code(topic, number):
    """These numbers are not part of a generated table."""
    assert number in numbers_about("reference/limits.md", topic)


@pytest.mark.parametrize("walk", ["## Start and stop", "## One write", "## One read"])
def test_the_design_walkthroughs_name_existing_files(walk):
    text = (ROOT / "docs/internals/design.md").read_text().partition(f"{walk}\n")[2].partition("\n## ")[0]
    files = re.findall(r"`((?:common|raft|services)/[\w/]+\.py)`", text)

    assert files
    assert [name for name in files if not (ROOT / name).exists()] == []


def test_the_map_of_the_design_has_every_folder():
    text = (ROOT / "docs/internals/design.md").read_text().partition("```text\n")[2].partition("```")[0]
    listed, path = set(), []
    for indent, name in re.findall(r"^( *)(\S+)/(?= |$)", text, re.MULTILINE):
        path[len(indent) // 2 :] = [name]
        listed.add(ROOT.joinpath(*path))
    patterns = ("raft/**", "common/**", "services/*", "services/*/*")

    assert {each.parent for pattern in patterns for each in ROOT.glob(f"{pattern}/__init__.py")} - listed == set()
    assert [each for each in listed if not each.is_dir()] == []


def test_the_clients_page_says_how_to_handle_every_status():
    page = (ROOT / "docs/clients/http-clients.md").read_text()

    listed = re.findall(r"\d+", " ".join(re.findall(r"^\| ([\d, ]+) \|", page, re.MULTILINE)))

    assert sorted({200, *(refusal.status for refusal in REFUSALS.values())}) == sorted(map(int, listed))


def test_the_settings_page_names_every_variable_that_a_user_sets():
    page = (ROOT / "docs/reference/settings.md").read_text()
    # Commands set these variables for their child processes.
    passed_on = {"MUFAKAT_PROCESS_LOCK", "MUFAKAT_LOCK_TOKEN", "MUFAKAT_MESSAGE", "MUFAKAT_DELIVERY"}
    passed_on |= {"MUFAKAT_QUEUE", "MUFAKAT_SCHEDULE", "MUFAKAT_DUE"}

    named = set(re.findall(r"MUFAKAT_\w+", " ".join(re.findall(r"^\|([^|]*)\|", page, re.MULTILINE))))

    assert set() == ({setting.variable for setting in SETTINGS} | COMMAND_VARIABLES) - passed_on - named


def test_the_settings_page_shows_the_default_and_the_range():
    rows = "\n".join(tables.of_settings())

    assert "| `MUFAKAT_HEARTBEAT_MS` | `50`, 5–10000 |" in rows
    assert "| `MUFAKAT_GROUPS` | `lock,queue,cache` |" in rows
    assert "| `MUFAKAT_JOIN` | `false` |" in rows
    assert "| `MUFAKAT_CLUSTER` |  |" in rows
