"""Upgrades real nodes of `FLOOR_RELEASE` while a backlog of large payloads waits, and rolls the upgrade back."""

from dataclasses import replace

import pytest

from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.tools.launcher.commands.nodes import stop_nodes
from tests.cluster.tools import COMMAND, NODES, ask, call, replicas_agree, running_cluster, wait_until
from tests.released import FLOOR_RELEASE
from tests.released.checkout import check_out, command_of

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

#: Each step sends this many messages of 10 kB. That is more than one snapshot interval and the retained log.
STEP = 300
SNAPSHOT_BYTES = 1 << 20
SETTINGS = {"MUFAKAT_SNAPSHOT_BYTES": str(SNAPSHOT_BYTES), "MUFAKAT_LOG_RETAINED_BYTES_MAX": "0"}


def text(number):
    return f"{number:010}" * 1000


def test_neither_a_rolling_upgrade_nor_its_rollback_loses_a_payload(tmp_path):
    check_out(FLOOR_RELEASE, released_code := tmp_path / "old")
    settings = [f"{name}={value}" for name, value in SETTINGS.items()]
    old_command = ("env", *settings, *command_of(released_code), "serve")
    sent = []

    def send(node_id):
        for _ in range(STEP // 20):
            batch = [text(len(sent) + each) for each in range(20)]
            body = {"queue": "q", "messages": [{"payload": each} for each in batch]}
            assert ask(old.port(node_id), "/queue/enq_batch", body)[0] == 200
            sent.extend(batch)

    def restart(cluster, node_id):
        """The node misses so many writes that it needs a snapshot."""
        stop_nodes(cluster.surroundings, [node_id])
        send(next(each for each in NODES if each != node_id))
        cluster.start(node_id)

    def versions():
        return {call(port, "/status")[1]["groups"]["queue"]["version"] for port in old.ports()}

    def payload_bytes():
        return [sum(path.stat().st_size for path in old.data_dir(each).glob("queue/*.payloads")) for each in NODES]

    with running_cluster(tmp_path / "home", serve_command=old_command) as old:
        new_command = ("env", *settings, *COMMAND, "serve")
        new = replace(old, surroundings=replace(old.surroundings, serve_command=new_command))
        wait_until(lambda: versions() == {FLOOR})
        for cluster in (new, old):
            for node_id in NODES[:2]:
                restart(cluster, node_id)
            send(NODES[0])
            assert versions() == {FLOOR}
            assert min(payload_bytes()) > 0

        for node_id in NODES:
            restart(new, node_id)
        wait_until(lambda: versions() == {KNOWN})
        # The latest payloads are only in the log.
        wait_until(lambda: min(payload_bytes()) > 10_000 * len(sent) - SNAPSHOT_BYTES)

        assert replicas_agree(new.ports(), "queue")
        received, body = [], {"queue": "q", "max": 100, "visibility": 600}
        while messages := ask(new.port(NODES[len(received) % 3]), "/queue/deq", body)[1]["messages"]:
            received += [each["payload"] for each in messages]
        assert received == sent
