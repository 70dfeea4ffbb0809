"""Tests the cluster id that a data directory stores (raft/storage/cluster.py)."""

from pathlib import Path

import pytest

from mufakat_server.common.settings.parsers import CLUSTER_ID_LENGTH_MAX
from mufakat_server.raft.storage import WrongCluster
from mufakat_server.raft.storage.cluster import CLUSTER_NAME, check_cluster, save_cluster_id
from mufakat_server.services.base.node.exit_reasons import advice_for, describe


def test_configured_id_is_used_if_the_directory_has_none(tmp_path: Path) -> None:
    """The check does not create a missing directory."""
    missing = tmp_path / "none"

    assert check_cluster(missing, "c-1") == ("c-1", "")
    assert check_cluster(missing, "") == ("", "")
    assert not missing.exists()


@pytest.mark.parametrize("id", ["c", "A-z_0.9", "x" * CLUSTER_ID_LENGTH_MAX])
def test_stored_id_is_read_back(tmp_path: Path, id: str) -> None:
    save_cluster_id(tmp_path, id)

    assert check_cluster(tmp_path, "") == (id, id)
    assert check_cluster(tmp_path, id) == (id, id)


def test_mismatch_is_rejected_with_both_ids_and_advice(tmp_path: Path) -> None:
    """Otherwise the node would join a cluster with the data of another cluster."""
    save_cluster_id(tmp_path, "c-1")

    with pytest.raises(WrongCluster) as refusal:
        check_cluster(tmp_path, "c-2")

    assert f"the data in {tmp_path} belongs to cluster c-1, but MUFAKAT_CLUSTER_ID is c-2" == describe(refusal.value)
    assert "set MUFAKAT_CLUSTER_ID to c-1 or unset it" in advice_for(refusal.value)


@pytest.mark.parametrize("content", [b"", b"c-1", b"a b\n", b"x" * 61 + b"\n", b"\xff\n", b"c-1\nc-2\n"])
def test_file_with_an_invalid_id_is_rejected_and_left_unchanged(tmp_path: Path, content: bytes) -> None:
    (tmp_path / CLUSTER_NAME).write_bytes(content)

    with pytest.raises(WrongCluster) as refusal:
        check_cluster(tmp_path, "c-1")

    assert "does not contain a valid cluster id" in str(refusal.value)
    assert (tmp_path / CLUSTER_NAME).read_bytes() == content
