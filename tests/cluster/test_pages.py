"""What the quickstarts and the guides show is typed, from top to bottom, on a cluster that `make up` starts."""

import os
from collections.abc import Iterator

import pytest

from mufakat_server.services.launcher.home import Home
from mufakat_server.services.launcher.topology import TOPOLOGIES
from tests.cluster.reader import Reader
from tests.cluster.tools import free_port_offset, kill_nodes_of

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def reader(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Reader]:
    """Sits at a machine with three nodes in the place of nine: they start sooner, and answer alike."""
    home, offset = tmp_path_factory.mktemp("home"), free_port_offset("combined")
    environ = {"MUFAKAT_HOME": str(home), "TOPOLOGY": "combined", "MODE": "local", "PORT_OFFSET": str(offset)}
    nodes = TOPOLOGIES["combined"].shifted(offset).nodes
    ports = {
        str(8000 + 100 * service + place): str(node.client_port)
        for service in range(3)
        for place, node in enumerate(nodes)
    }
    try:
        with Reader({"PATH": os.environ["PATH"], **environ}, ports) as reader:
            reader.type("make up")
            yield reader
    finally:
        kill_nodes_of(Home(home))


# The last page ends the cluster.
@pytest.mark.parametrize("page", ["locks.md", "queues.md", "cache.md", "quickstart.md"])
def test_what_a_page_shows_is_what_happens(page, reader):
    reader.read(page)
