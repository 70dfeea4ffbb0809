"""Runs the `queue` commands against real nodes of release 0.3.0, which has neither sets of queues nor limits."""

import pytest
from click.testing import CliRunner

from mufakat_cli.commands import DATA
from tests.cluster.tools import running_cluster
from tests.library.adapters import addresses_of
from tests.released.checkout import check_out, command_of

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

RELEASE = "f60284f9"


@pytest.fixture(scope="module")
def old_nodes(tmp_path_factory):
    folder = tmp_path_factory.mktemp("released")
    check_out(RELEASE, folder / "old")
    with running_cluster(folder / "home", serve_command=(*command_of(folder / "old"), "serve")) as cluster:
        yield addresses_of(cluster)


@pytest.fixture
def queue(old_nodes):
    return lambda line: CliRunner(env={"MUFAKAT_NODES": old_nodes}).invoke(DATA, ["queue", *line.split()])


def test_list_of_queues_is_received_and_run(queue, tmp_path):
    for line in ("send a 1", "send b 2"):
        queue(line)
    assert sorted(queue("receive a b --ack").stdout for _ in range(2)) == ["a\t1\n", "b\t2\n"]
    assert queue("receive a b --wait 0.3").exit_code == 5

    for line in ("send a 3", "send b 4"):
        queue(line)
    assert queue(f"run --queue a --queue b --idle 0 -- tee -a {tmp_path}/done").exit_code == 0
    assert sorted((tmp_path / "done").read_text().split()) == ["3", "4"]

    for line in ("pause b", "send b 5"):
        queue(line)
    assert [queue(line).exit_code for line in ("receive a b", "run --queue a --queue b --idle 0 -- cat")] == [3, 3]


def test_statistics_work_and_limits_are_refused(queue):
    queue("send c 1 --group g")
    receipt = queue("receive c").stdout.split()[0]

    assert [queue(line).exit_code for line in ("stats c", "list")] == [0, 0]
    for line in (
        "set c per_second=1/m",
        "set c --group g --reset",
        "pause c --group g",
        "exceptions c",
        f"nack {receipt} --hold group --delay 5",
    ):
        result = queue(line)
        assert result.exit_code == 1 and "Upgrade all nodes" in result.stderr, line
    assert queue(f"ack {receipt}").exit_code == 0
