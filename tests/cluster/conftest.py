"""Clusters for the tests of this folder: of real nodes, and of stand-ins for them (`stub_node.py`)."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from mufakat_server.services.launcher.lifecycle import Request, Surroundings, up
from tests.cluster.tools import STUB, Cluster, cluster_in, free_port_offset, running_cluster


@pytest.fixture
def surroundings(tmp_path: Path) -> Iterator[Surroundings]:
    """A home whose nodes are stand-ins."""
    with cluster_in(tmp_path / "home", serve_command=STUB, detect=lambda: "this is a test") as made:
        yield made


@pytest.fixture
def request_combined() -> Request:
    """Three nodes, on ports that are free."""
    return Request("combined", "local", free_port_offset("combined"))


@pytest.fixture
def stubs(surroundings: Surroundings, request_combined: Request) -> Surroundings:
    """A home whose three nodes are stand-ins and run."""
    up(surroundings, request_combined)
    return surroundings


@pytest.fixture
def combined(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes with all three services each; a new cluster for every test, for these tests end nodes."""
    with running_cluster(tmp_path / "home") as running:
        yield running


@pytest.fixture
def separated(tmp_path: Path) -> Iterator[Cluster]:
    """Nine nodes, three for each service."""
    with running_cluster(tmp_path / "home", topology="separated") as running:
        yield running
