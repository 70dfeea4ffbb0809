"""Upgrades real nodes of 0.4.0 one by one, whose default policy also evicts values that are no copies."""

from dataclasses import replace

import pytest
from click.testing import CliRunner

import mufakat.sync
from mufakat_cli.commands import DATA
from mufakat_server.services.base.replicated.versions import COPIES_SINCE, KNOWN
from mufakat_server.services.tools.launcher.commands.nodes import stop_nodes
from tests.cluster.tools import COMMAND, NODES, Cluster, call, replicas_agree, running_cluster, wait_until
from tests.library.adapters import addresses_of
from tests.released.checkout import check_out, command_of

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

RELEASE = "eca1a505"
LINES_MAX = 100


def wait_for_version(cluster: Cluster, version: int) -> None:
    wait_until(lambda: all(call(at, "/status")[1]["groups"]["cache"]["version"] == version for at in cluster.ports()))


def set_lines_max(cluster: Cluster, lines_max: int) -> None:
    body = {"group": "cache", "limits": {"lines_max": lines_max}}
    assert call(cluster.port(NODES[0]), "/admin/limits", body)[0] == 200


@pytest.mark.parametrize("is_full", [False, True], ids=["half full", "full"])
def test_upgraded_cache_keeps_its_values_or_doctor_asks_for_a_policy(tmp_path, is_full):
    def cli(*words: str) -> str:
        return CliRunner(env={"MUFAKAT_NODES": addresses_of(cluster)}).invoke(DATA, words).output

    check_out(RELEASE, released_code := tmp_path / "old")
    values = {f"old:{number}": 1 for number in range(LINES_MAX - len(NODES) if is_full else LINES_MAX // 2)}
    with (
        running_cluster(tmp_path / "home", serve_command=(*command_of(released_code), "serve")) as old,
        mufakat.sync.connect(addresses_of(old), timeout=60) as mk,
    ):
        cluster = replace(old, surroundings=replace(old.surroundings, serve_command=(*COMMAND, "serve")))
        wait_for_version(cluster, COPIES_SINCE - 1)
        set_lines_max(cluster, LINES_MAX)
        mk.cache().put_many(values, ttl=3600)
        for node_id in NODES:
            # Each node gets the field, whatever its release is.
            for address in addresses_of(cluster).split(","):
                with mufakat.sync.connect(address, timeout=60) as direct:
                    direct.cache().put(f"result:{node_id}", 1, ttl=3600, evictable=False)
            values[f"result:{node_id}"] = 1
            assert replicas_agree(cluster.ports(), "cache")
            stop_nodes(cluster.surroundings, [node_id])
            cluster.start(node_id)
        wait_for_version(cluster, KNOWN)

        assert ("mufakat cache eviction copies-lru" in cli("doctor")) == is_full
        if is_full:
            assert cli("cache", "eviction") == "volatile-first\n"
            set_lines_max(cluster, 2 * LINES_MAX)
            cli("cache", "eviction", "copies-lru")
            assert "volatile-first" not in cli("doctor")

        assert cli("cache", "eviction") == "copies-lru\n"
        for number in range(30):
            mk.cache().put_many({f"page:{number}:{each}": 1 for each in range(10)}, ttl=3600)
        assert (mk.cache().get_many(values), mk.cache().get("page:0:0")) == (values, None)
        assert replicas_agree(cluster.ports(), "cache")
