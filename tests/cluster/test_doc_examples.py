"""Runs the examples of the quickstart and the guides on a cluster started by `make up`."""

import os
from collections.abc import Iterator

import pytest

from mufakat_server.services.launcher.home import Home
from mufakat_server.services.launcher.topology import TOPOLOGIES
from tests.cluster.doc_runner import DocRunner
from tests.cluster.tools import free_port_offset, kill_nodes_of

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def reader(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DocRunner]:
    """A shell with a running cluster. Three nodes start faster than the documented nine, and respond the same."""
    home, offset = tmp_path_factory.mktemp("home"), free_port_offset("combined")
    environ = {"MUFAKAT_HOME": str(home), "TOPOLOGY": "combined", "MODE": "local", "PORT_OFFSET": str(offset)}
    nodes = TOPOLOGIES["combined"].shifted(offset).nodes
    ports = {
        str(8000 + 100 * service + place): str(node.client_port)
        for service in range(3)
        for place, node in enumerate(nodes)
    }
    try:
        with DocRunner({"PATH": os.environ["PATH"], **environ}, ports) as reader:
            reader.type("make up")
            yield reader
    finally:
        kill_nodes_of(Home(home))


# The last page stops the cluster.
@pytest.mark.parametrize("page", ["locks.md", "queues.md", "cache.md", "quickstart.md"])
def test_page_examples_produce_the_documented_output(page, reader):
    reader.read(page)
