"""Tests the current commands on the home directory of a cluster of release fc3f489 whose nodes have ended."""

import json
from dataclasses import replace

import pytest

from mufakat_server.services.tools.launcher.commands.up_and_down import UpOptions, down, up
from mufakat_server.services.tools.launcher.errors import Conflict
from tests.cluster.tools import NODES, free_port_offset, states

pytestmark = pytest.mark.long

SECRET = "the secret of fc3f489"


@pytest.mark.parametrize("is_taken_down", [False, True])
def test_up_resumes_the_old_cluster(surroundings, is_taken_down):
    """Ports, topology and data are kept. fc3f489 stored no settings, so the first new `up` stores them."""
    offset, home = free_port_offset("combined"), surroundings.home
    logs = [home.root / "combined" / node / "data" / "lock" / "0000000000000001.wal" for node in NODES]
    for log in logs:
        log.parent.mkdir(parents=True)
        log.touch()
    (home.root / "cluster_secret").write_text(SECRET + "\n")
    home.cluster_path.write_text(json.dumps({"mode": "local", "topology": "combined", "port_offset": offset}))
    if is_taken_down:
        down(surroundings, wipe=False)

    environ = {**surroundings.environ, "MUFAKAT_SNAPSHOT_ENTRIES": "700"}
    after = up(replace(surroundings, environ=environ), UpOptions())

    assert states(surroundings) == dict.fromkeys(NODES, "running")
    assert str(after.cluster.record) == f"combined, local mode, ports moved by {offset}"
    assert home.stored_secret() == SECRET and all(log.exists() for log in logs)
    assert {"MUFAKAT_SNAPSHOT_ENTRIES": "700"} == home.require_cluster().settings
    with pytest.raises(Conflict, match="MUFAKAT_SNAPSHOT_ENTRIES is 800"):
        up(replace(surroundings, environ={"MUFAKAT_SNAPSHOT_ENTRIES": "800"}), UpOptions())
