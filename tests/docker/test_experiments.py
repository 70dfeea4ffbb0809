"""Runs docs/start/experiments.md in sh, on containers with the default settings."""

import pytest

from tests.cluster.doc_runner import DocRunner
from tests.cluster.experiments import run_in_sh

pytestmark = pytest.mark.docker


def test_experiments_have_the_outcomes_that_the_page_shows(separated):
    context = separated.surroundings
    ports = {str(port - separated.port_offset): str(port) for port in separated.ports()}

    with DocRunner({**context.environ, "MUFAKAT_HOME": str(context.home.root)}, ports) as reader:
        run_in_sh(reader)
