"""Fixtures that start clusters of real nodes or of stub nodes (`stub_node.py`)."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext, UpOptions, up
from tests.cluster.tools import NODES, STUB, Cluster, cluster_in, free_port_offset, running_cluster


@pytest.fixture
def surroundings(tmp_path: Path) -> Iterator[LauncherContext]:
    """An empty cluster home directory that is set up to start stub nodes."""
    with cluster_in(tmp_path / "home", serve_command=STUB, detect=lambda: "this is a test") as made:
        yield made


@pytest.fixture
def request_combined() -> UpOptions:
    """A request for three local nodes on free ports."""
    return UpOptions("combined", "local", free_port_offset("combined"))


@pytest.fixture
def stubs(surroundings: LauncherContext, request_combined: UpOptions) -> LauncherContext:
    """A cluster home directory with three running stub nodes."""
    up(surroundings, request_combined)
    return surroundings


@pytest.fixture
def combined(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes that each host all three groups. The test has its own cluster, so it may damage it."""
    with running_cluster(tmp_path / "home") as running:
        yield running


@pytest.fixture(scope="package")
def shared_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running_cluster(tmp_path_factory.mktemp("shared")) as running:
        yield running


@pytest.fixture
def shared(shared_nodes: Cluster) -> Cluster:
    """Like `combined`, but tests share the cluster. A test may kill nodes, but must leave their data and members.

    Only the main tier uses it. In the later tiers it would idle for minutes, which costs more than a few starts.
    """
    shared_nodes.start(*NODES)
    return shared_nodes
