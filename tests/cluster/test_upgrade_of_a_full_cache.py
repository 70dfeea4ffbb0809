"""Upgrades real nodes of 0.5.0 one by one, whose data is from 0.4.0. If it was full, they have kept the policy
`volatile-first`, which also evicts values that are no copies."""

from dataclasses import replace

import pytest
from click.testing import CliRunner

import mufakat.sync
from mufakat_cli.commands import DATA
from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.base.replicated.versions import COPIES_SINCE, KNOWN
from mufakat_server.services.tools.launcher.commands.nodes import stop_nodes
from tests.cluster.tools import COMMAND, NODES, Cluster, call, replicas_agree, running_cluster, wait_until
from tests.library.adapters import addresses_of
from tests.released.checkout import check_out, command_of

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

#: The last release without copies, and the one after it.
RELEASES = ("eca1a505", "e756e411")
LINES_MAX = 100


def wait_for_version(cluster: Cluster, version: int) -> None:
    wait_until(lambda: all(call(at, "/status")[1]["groups"]["cache"]["version"] == version for at in cluster.ports()))


def set_lines_max(cluster: Cluster, lines_max: int) -> None:
    body = {"group": "cache", "limits": {"lines_max": lines_max}}
    assert call(cluster.port(NODES[0]), "/admin/limits", body)[0] == 200


@pytest.mark.parametrize("is_full", [False, True], ids=["half full", "full"])
def test_upgraded_cache_protects_new_writes_and_accepts_copies(tmp_path, is_full):
    def cli(*words: str) -> str:
        return CliRunner(env={"MUFAKAT_NODES": addresses_of(cluster)}).invoke(DATA, words).output

    def upgrade(command: tuple[str, ...], version: int) -> Cluster:
        upgraded = replace(cluster, surroundings=replace(cluster.surroundings, serve_command=(*command, "serve")))
        for node_id in NODES:
            stop_nodes(upgraded.surroundings, [node_id])
            upgraded.start(node_id)
            if version == KNOWN:
                # The releases disagree on whether this value is a copy, but must recognize each other's request.
                body, versions = {"key": "retried", "val": 1, "ttl": 3600}, set()
                for address in addresses_of(upgraded).split(","):
                    with mufakat.sync.connect(address, timeout=60) as direct:
                        versions.add(direct.ask("cache.put", body, key=f"before {node_id}")["version"])
                assert len(versions) == 1
            assert replicas_agree(upgraded.ports(), "cache")
        wait_for_version(upgraded, version)
        return upgraded

    for release in RELEASES:
        check_out(release, tmp_path / release)
    oldest, previous = (command_of(tmp_path / release) for release in RELEASES)
    old = {f"old:{number}": 1 for number in range(LINES_MAX if is_full else LINES_MAX // 2)}
    with (
        running_cluster(tmp_path / "home", serve_command=(*oldest, "serve")) as cluster,
        mufakat.sync.connect(addresses_of(cluster), timeout=60) as mk,
    ):
        wait_for_version(cluster, COPIES_SINCE - 1)
        set_lines_max(cluster, LINES_MAX)
        mk.cache().put_many(old, ttl=3600)
        cluster = upgrade(previous, FLOOR)
        assert cli("cache", "eviction") == ("volatile-first\n" if is_full else "copies-lru\n")

        cluster = upgrade(COMMAND, KNOWN)

        assert cli("cache", "eviction") == "copies-lru\n"
        assert ("mufakat cache eviction copies-lru" in cli("doctor")) == is_full
        mk.cache().incr("counter")
        mk.cache().put("cart", 1, ttl=3600)
        for number in range(30):
            mk.cache(evictable=True).put_many({f"page:{number}:{each}": 1 for each in range(10)})
        kept = {"counter": 1, "cart": 1} | ({} if is_full else old)
        assert mk.cache().get_many([*old, "counter", "cart", "page:0:0"]) == kept
        assert "mufakat cache eviction" not in cli("doctor")
        assert replicas_agree(cluster.ports(), "cache")
