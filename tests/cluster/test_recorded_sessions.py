"""Replays two shell sessions that were adapted from recordings of real use."""

import pytest

from mufakat_server.services.tools.launcher.commands.nodes import start_nodes, stop_nodes
from tests.cluster.recorded_sessions import AFTER_NODE2_IS_BACK, COMBINED_USE, SEPARATED_USE, WHILE_NODE2_IS_AWAY
from tests.cluster.session_replay import play
from tests.cluster.tools import running_cluster

pytestmark = pytest.mark.cluster


@pytest.mark.long
def test_recorded_session_works_on_the_separated_topology(tmp_path):
    with running_cluster(tmp_path / "home", topology="separated") as separated:
        play(SEPARATED_USE, port_offset=separated.port_offset)


def test_recorded_session_works_on_the_combined_topology(shared):
    play(COMBINED_USE, port_offset=shared.port_offset)
    stop_nodes(shared.surroundings, ["node2"])
    play(WHILE_NODE2_IS_AWAY, port_offset=shared.port_offset)
    start_nodes(shared.surroundings, ["node2"])
    play(AFTER_NODE2_IS_BACK, port_offset=shared.port_offset)
