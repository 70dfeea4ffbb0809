"""Runs the files of the pages for Go, Java, Node.js and Python. `make chaos-clients` applies all faults to them."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from redis import Redis

from tests.chaos.clients import redis_clients
from tests.chaos.clients.campaign import measure
from tests.chaos.clients.programs import documented_file
from tests.cluster.tools import ROOT, running_cluster, wait_until
from tests.helpers import code_blocks
from tests.languages import MAKE_SECONDS_MAX, fetch
from tests.redis_clients.work import redis_ports
from tests.sqs_clients.work import settings_for

pytestmark = pytest.mark.long

PROGRAMS = Path(redis_clients.__file__).with_name("redis")
#: For each page: the folder of its source files, and the command that starts its first program.
PAGES = {
    "clients/go.md": (".", "go run ."),
    "clients/nodejs.md": (".", "node main.js"),
    "clients/java.md": ("src/main/java", "java -cp 'target/classes:target/dependency/*' Main"),
    "clients/redis-py-and-boto3.md": (".", f"{sys.executable} main.py"),
}
*OTHERS, PYTHON = PAGES


@pytest.mark.parametrize(
    ("page", "manifest"),
    [("clients/go.md", "go/go.mod"), ("clients/nodejs.md", "node/package.json"), ("clients/java.md", "java/pom.xml")],
)
def test_a_page_installs_the_versions_that_are_tested(page, manifest):
    tested = re.findall(r"\d+\.\d+\.\d+(?!</modelVersion>)", (PROGRAMS / manifest).read_text())

    assert tested and all(version in (ROOT / "docs" / page).read_text() for version in tested)


def master_of(cluster):
    """Returns the node that the first Sentinel names, once it knows the other nodes."""
    ports = redis_ports(cluster)
    first = Redis(port=ports["node1"])
    return wait_until(
        lambda: next(
            (node for node in ("node2", "node3") if first.sentinel_master("mufakat")["port"] == ports[node]), None
        )
    )


@pytest.mark.nightly
@pytest.mark.cluster
def test_redis_py_leaves_a_frozen_master_and_repeats_nothing_in_a_rolling_restart(combined, tmp_path):
    master = master_of(combined)
    with redis_clients.redis_clients(combined, tmp_path, ["redis-py"]) as clients:
        (frozen,) = measure(combined, clients, "frozen", [master])
        (restarted,) = measure(combined, clients, "rolling restart", [master_of(combined)])

    # A client that stays with the frozen node waits for 15 s. The documented 3 s apply only to an idle machine.
    assert frozen.pause_s < 10 and not frozen.lost
    assert (restarted.errors, restarted.lost, restarted.repeated) == ([], 0, 0)


@pytest.mark.nightly
@pytest.mark.cluster
def test_all_libraries_repeat_nothing_in_a_rolling_restart_with_a_token(tmp_path):
    token = "a-token-for-the-clients"
    with (
        running_cluster(tmp_path / "home", {"MUFAKAT_AUTH_TOKENS": f"admin:{token}-admin,client:{token}"}) as cluster,
        redis_clients.redis_clients(cluster, tmp_path, redis_clients.NAMES, token) as clients,
    ):
        results = list(measure(cluster, clients, "rolling restart"))

    assert [(each.client, each.lost, each.repeated) for each in results] == [(each.name, 0, 0) for each in clients]


@pytest.mark.cluster
@pytest.mark.parametrize("page", [*(pytest.param(page, marks=pytest.mark.nightly) for page in OTHERS), PYTHON])
def test_the_first_program_of_a_page_prints_its_documented_output(page, combined, tmp_path):
    sources, start = PAGES[page]
    folder, text = tmp_path / "example", (ROOT / "docs" / page).read_text()
    (folder / sources).mkdir(parents=True)
    ports = dict(enumerate(redis_ports(combined).values(), 6380)) | dict(enumerate(combined.ports(), 8000))
    for name in re.findall(r"^```\w+\n(?://|#|<!--) (\S+\.\w+)", text, re.MULTILINE):
        content = re.sub(r"\b(638|800)[012]\b", lambda found: str(ports[int(found[0])]), documented_file(name))
        (folder / ("." if name == "pom.xml" else sources) / name).write_text(content)
    for line in "".join(code_blocks(page, "sh")).splitlines():
        # The test environment has the Python packages.
        if line.startswith(("go ", "npm ", "mvn ")):
            fetch(shlex.split(line), folder)

    environ = {**os.environ, **settings_for(combined.ports()[0])}
    said = subprocess.check_output(shlex.split(start), cwd=folder, env=environ, text=True, timeout=MAKE_SECONDS_MAX)

    assert said.splitlines() == re.findall(r"(?:#|//) -> (.+)$", text, re.MULTILINE)
