"""Runs the examples of the quickstart and the guides on a cluster started by `make up`."""

from collections.abc import Iterator

import pytest

from tests.cluster.doc_runner import DocRunner, shell_for_make
from tests.cluster.tools import free_port_offset

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def reader(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DocRunner]:
    with shell_for_make(tmp_path_factory.mktemp("home"), free_port_offset("combined")) as reader:
        reader.type("make up")
        yield reader


# The last page stops the cluster.
@pytest.mark.parametrize("page", ["locks.md", "queues.md", "cache.md", "quickstart.md"])
def test_page_examples_produce_the_documented_output(page, reader):
    reader.read(page)
