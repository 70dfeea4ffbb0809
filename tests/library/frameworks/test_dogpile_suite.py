"""Runs the test suite that dogpile.cache provides for its backends."""

import pytest
from dogpile.testing import fixtures

pytestmark = pytest.mark.nightly

ARGUMENTS: dict[str, str] = {}


@pytest.fixture(scope="module", autouse=True)
def addresses(node):
    ARGUMENTS["addresses"] = node


class Mufakat:
    backend = "mufakat"
    config_args = {"arguments": ARGUMENTS}  # noqa: RUF012  # the suite reads this class attribute


class TestBackend(Mufakat, fixtures._GenericBackendTestSuite):
    pass


class TestMutex(Mufakat, fixtures._GenericMutexTestSuite):
    pass


class TestSerializer(Mufakat, fixtures._GenericSerializerTestSuite, fixtures._GenericBackendFixture):
    pass
