"""Runs the experiments and the restore of the manual on containers with the default settings."""

import pytest

from tests.cluster.doc_runner import DocRunner
from tests.cluster.experiments import run_in_sh
from tests.docker.conftest import PROJECT
from tests.helpers import code_blocks

pytestmark = pytest.mark.docker


@pytest.fixture
def reader(separated):
    context = separated.surroundings
    ports = {str(port - separated.port_offset): str(port) for port in separated.ports()}

    with DocRunner({**context.environ, "MUFAKAT_HOME": str(context.home.root)}, ports) as runner:
        yield runner


def test_experiments_have_the_outcomes_that_the_page_shows(reader):
    run_in_sh(reader)


def test_backups_page_restores_the_earlier_state(reader, tmp_path):
    back_up, restore = (code_blocks("operate/backups.md", language)[0] for language in ("sh", "bash"))
    reader.type(f'PATH="$PWD/.venv/bin:$PATH" && cd {tmp_path}')

    script = f"mufakat cache put day yesterday\n{back_up}mufakat cache put day today\n{restore}"
    for command in script.replace("mufakat_", f"{PROJECT}_").splitlines():
        reader.type(reader.filled(command))

    assert reader.type("mufakat cache get day") == "yesterday\n"
