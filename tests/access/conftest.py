"""One cluster of real nodes for all tests of access control."""

import pytest

from tests.access.tools import TOKENS_SETTING, Site
from tests.cluster.tools import running_cluster


@pytest.fixture(scope="package")
def cluster(tmp_path_factory):
    settings = {"MUFAKAT_AUTH_TOKENS": TOKENS_SETTING, "MUFAKAT_ALLOW_PARTITIONS": "true"}
    with running_cluster(tmp_path_factory.mktemp("access"), settings) as cluster:
        yield cluster


@pytest.fixture
def node():
    """The node of `site`. A test parameter with this name overrides it."""
    return "node1"


@pytest.fixture
async def site(cluster, node):
    site = Site(cluster, node)
    yield site
    await site.close()
