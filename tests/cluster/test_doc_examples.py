"""Runs the examples of the README, the quickstart and the guides in a shell."""

import json
import re
from collections.abc import Iterator

import pytest

from tests.cluster.doc_runner import DocRunner, answers_in, is_like, shell_for_make, shell_with_cluster
from tests.cluster.tools import free_port_offset
from tests.helpers import code_blocks

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture(scope="module")
def reader(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DocRunner]:
    with shell_with_cluster(tmp_path_factory.mktemp("home")) as reader:
        yield reader


def test_cache_guide_raises_the_size(reader):
    define, *blocks = code_blocks("guides/cache.md", "sh")
    (change,) = (each for each in blocks if "/admin/limits" in each)

    reader.type(reader.filled(define + change))

    (told,) = answers_in(reader.type(reader.filled("curl -s 'http://127.0.0.1:8200/admin/limits?group=cache'")))
    assert told["groups"]["cache"]["bytes_max"]["value"] == 1 << 30


def test_limits_example_shows_and_changes_a_limit(reader):
    (block,) = (each for each in code_blocks("reference/http-api.md", "sh") if "/admin/limits" in each)
    show, change = map(reader.filled, block.split("\n", 1))

    reader.type(change)

    assert next(answers_in(reader.type(show)))["groups"]["cache"]["lines_max"]["value"] == 2_000_000


@pytest.mark.nightly
def test_storage_page_recovers_a_lock_from_the_last_disk(tmp_path):
    with shell_for_make(tmp_path, free_port_offset("separated"), "separated") as reader:
        reader.type('make up && PATH="$PWD/.venv/bin:$PATH"')
        # Without node3, the write must reach the disk of node1.
        reader.type("mufakat kill node3 && mufakat lock acquire A --owner ann && mufakat kill node2")
        reader.type('rm -r "${MUFAKAT_HOME:?}"/separated/node{2,3}/data')

        reader.read("operate/storage.md")

        reader.type("mufakat stop node1")
        assert "ann" in reader.type("mufakat lock status A")


# The last page stops the cluster.
@pytest.mark.parametrize(
    "page",
    [
        "guides/locks.md",
        "guides/queues.md",
        "guides/jobs.md",
        "guides/many-customers.md",
        "guides/cache.md",
        "start/quickstart.md",
    ],
)
def test_page_examples_produce_the_documented_output(page, reader):
    reader.read(page)


def test_backups_page_restores_the_earlier_state(tmp_path):
    back_up, restore, _ = code_blocks("operate/backups.md", "sh")
    with shell_with_cluster(tmp_path / "home") as reader:
        reader.type(f'PATH="$PWD/.venv/bin:$PATH" && cd {tmp_path}')

        script = f"mufakat cache put day yesterday\n{back_up}mufakat cache put day today\n{restore}"
        for command in script.replace("separated", "combined").splitlines():
            reader.type(command)

        assert reader.type("mufakat cache get day") == "yesterday\n"


def pattern_of(shown: str) -> str:
    """Returns a regular expression for documented output. Numbers may differ, and `...` stands for any lines."""
    parts = (re.sub(r"\d+", r"\\d+", re.escape(part)) for part in shown.split("...\n"))
    return r"(?:.*\n)*".join(parts)


@pytest.mark.parametrize("killed", ["", pytest.param("cache1 cache2 cache3", marks=pytest.mark.nightly)])
def test_readme_session_survives_the_death_of_any_node(tmp_path, killed):
    """The session kills the node that happens to lead. The test then repeats the read without each cache node."""
    call, session = code_blocks("../README.md", "console")
    steps = [step.split("\n", 1) for step in session.split("$ ")[1:]]
    read, value = steps[-1]

    with shell_for_make(tmp_path, free_port_offset("separated"), "separated") as reader:
        transcript = ""
        for command, shown in steps:
            printed = reader.type(command)
            assert re.fullmatch(pattern_of(shown), printed), printed
            transcript += printed

        *command, shown = call.removeprefix("$ ").splitlines()
        (told,) = answers_in(reader.type(reader.filled("\n".join(command))))
        assert is_like(json.loads(shown), told)

        (restart,) = re.findall(r"stays down until `(.+)`", transcript)
        reader.type(restart)
        for node in killed.split():
            reader.type(f".venv/bin/mufakat kill {node}")
            assert value == reader.type(read)
            reader.type(f".venv/bin/mufakat start {node}")
