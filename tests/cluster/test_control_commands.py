"""Runs `mufakat partition`, `heal` and `transfer-leader` on real nodes.

On a busy host, a node may respond too late and a transfer may fail, so the tests repeat each command.
"""

import json
from collections.abc import Iterator

import pytest
from click.testing import CliRunner, Result

from mufakat_cli.commands import DATA
from mufakat_server.services.tools.launcher.home import Home
from tests.cluster.tools import Cluster, frozen, mufakat, running_cluster, wait_until

pytestmark = pytest.mark.cluster

ADMIN, READER = "token-of-an-admin", "token-of-a-reader"
#: Time limit for the repetitions of a command.
COMMAND_SECONDS_MAX = 60.0


def wait_printed(expected: str, line: str, environ: dict[str, str]) -> Result:
    """Repeats a command until its output contains `expected`."""
    outputs: list[str] = []

    def attempt() -> Result | None:
        done = CliRunner(env=environ).invoke(DATA, line.split(), prog_name="mufakat")
        outputs.append(done.output)
        return done if expected in done.output else None

    try:
        found: Result = wait_until(attempt, timeout_seconds=COMMAND_SECONDS_MAX)
    except AssertionError:
        pytest.fail(f"`{line}` never printed {expected!r}, but:\n{outputs[-1]}")
    return found


@pytest.mark.long
def test_without_the_setting_only_partitions_are_rejected(tmp_path):
    with running_cluster(tmp_path, {"MUFAKAT_ALLOW_PARTITIONS": "false"}) as cluster:
        environ = {"MUFAKAT_NODES": f"127.0.0.1:{cluster.port('node1')}"}

        rejected = wait_printed("Partitions are disabled on node2", "partition node2", environ)
        moved = wait_printed('"ok": true', "transfer-leader --group queue --json", environ)

    assert (1, 0) == (rejected.exit_code, moved.exit_code)
    told = json.loads(moved.stdout)
    assert "queue" == told["group"] and told["previous"] != told["leader"]


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Cluster, dict[str, str]]]:
    """Three nodes with tokens and TLS, and the environment of an admin who knows only the address of node1."""
    folder = tmp_path_factory.mktemp("secured")
    assert 0 == mufakat(Home(folder), "certs", "--use").exit_code
    settings = {"MUFAKAT_ALLOW_PARTITIONS": "true", "MUFAKAT_AUTH_TOKENS": f"admin:{ADMIN},reader:{READER}"}
    with running_cluster(folder, settings) as cluster:
        address, ca = f"https://127.0.0.1:{cluster.port('node1')}", str(folder / "certs" / "ca.pem")
        yield cluster, {"MUFAKAT_NODES": address, "MUFAKAT_TLS_CA": ca, "MUFAKAT_TOKEN": ADMIN}


@pytest.mark.nightly
def test_commands_work_through_a_partitioned_node_and_without_a_majority(secured):
    _, admin = secured

    wait_printed("node1 is cut off", "partition node1 --seconds 600", admin)
    wait_printed("node1 is partitioned from its peers", "doctor", admin)
    wait_printed('"leader": "node3"', "transfer-leader --group cache --to node3 --json", admin)
    wait_printed("`lock` has no majority without node1, node2", "partition node2 --seconds 600", admin)
    wait_printed("There is no partition on node1, node2, node3.", "heal", admin)

    assert 0 == wait_printed('"leader": "node1"', "transfer-leader --to node1 --json", admin).exit_code


@pytest.mark.nightly
def test_a_reader_is_told_which_role_it_needs(secured):
    _, admin = secured
    reader = {**admin, "MUFAKAT_TOKEN": READER}
    wait_printed("will be cut off", "partition node3 --at-next-write --seconds 600", admin)

    for line in ("partition node2", "heal", "transfer-leader"):
        assert 1 == wait_printed("`admin`", line, reader).exit_code

    wait_printed("There is no partition on node1, node2, node3.", "heal", admin)


@pytest.mark.nightly
def test_heal_does_not_wait_for_a_frozen_node(secured):
    cluster, admin = secured
    wait_printed("node2 is cut off", "partition node2 --seconds 600", admin)

    with frozen(cluster, "node3"):
        done = wait_printed("There is no partition on node1, node2.", "heal", admin)

    assert 4 == done.exit_code and "node3: The node does not respond" in done.stderr
