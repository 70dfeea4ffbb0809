"""Fixtures that start clusters of real nodes or of stub nodes (`stub_node.py`)."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from mufakat_server.services.launcher.lifecycle import LauncherContext, Request, up
from tests.cluster.tools import STUB, Cluster, cluster_in, free_port_offset, running_cluster


@pytest.fixture
def surroundings(tmp_path: Path) -> Iterator[LauncherContext]:
    """An empty cluster home directory that is set up to start stub nodes."""
    with cluster_in(tmp_path / "home", serve_command=STUB, detect=lambda: "this is a test") as made:
        yield made


@pytest.fixture
def request_combined() -> Request:
    """A request for three local nodes on free ports."""
    return Request("combined", "local", free_port_offset("combined"))


@pytest.fixture
def stubs(surroundings: LauncherContext, request_combined: Request) -> LauncherContext:
    """A cluster home directory with three running stub nodes."""
    up(surroundings, request_combined)
    return surroundings


@pytest.fixture
def combined(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes that each host all three groups. Every test gets a new cluster, because tests kill nodes."""
    with running_cluster(tmp_path / "home") as running:
        yield running


@pytest.fixture
def separated(tmp_path: Path) -> Iterator[Cluster]:
    """Nine nodes, three for each service."""
    with running_cluster(tmp_path / "home", topology="separated") as running:
        yield running
