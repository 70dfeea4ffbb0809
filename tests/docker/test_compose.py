"""Tests the first start with Compose alone, and the compose file that the launcher generates for a busy port."""

import re
import socket
import subprocess

import pytest
import yaml

from bench.node import is_ready
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.settings.variable_names import REDIS_PORT_VARIABLE_PREFIX
from mufakat_server.services.tools.launcher.backends.compose_files import port_variable
from mufakat_server.services.tools.launcher.backends.docker_engine import COMPOSE_FOLDER, call_docker, detect_engine
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext, UpOptions, down, up
from mufakat_server.services.tools.launcher.home import Home
from mufakat_server.services.tools.launcher.topology import REDIS_PORT, TOPOLOGIES
from tests.cluster.compose_settings import SHARED_VOLUME
from tests.cluster.partition_cases import COMPOSE_CASES
from tests.cluster.tools import call, free_port_offset, served, wait_until
from tests.docker.conftest import ENVIRON

pytestmark = pytest.mark.docker

#: An image name that exists only during a test, so that Compose behaves as in a new clone.
NEW_IMAGE = "mufakat:first-start"
#: For settings that a test loads outside a container, where the shared volume is missing.
SECRET = {"MUFAKAT_CLUSTER_SECRET": "only for these tests"}


@pytest.mark.parametrize(("name", "flags"), [("separated", ""), ("combined", "-f docker-compose.combined.yml ")])
def test_first_start_pulls_nothing_and_doctor_advises_compose(base_image, name, flags):
    offset, engine = free_port_offset(name), detect_engine()
    topology = TOPOLOGIES[name].shifted(offset)
    environ = {**ENVIRON, "MUFAKAT_BASE_IMAGE": base_image, "MUFAKAT_IMAGE": NEW_IMAGE}
    # The new name stands for the default image, so it gets that image's policy.
    environ["_MUFAKAT_PULL_POLICY"] = "built"
    environ |= {port_variable(node): str(node.client_port) for node in topology.nodes}
    for port, node in enumerate(topology.members("cache"), REDIS_PORT + offset):
        environ[port_variable(node, REDIS_PORT_VARIABLE_PREFIX)] = str(port)

    def compose(arguments: str, exit_code: int = 0) -> str:
        done = subprocess.run(
            [*engine.compose, *(flags + arguments).split()],
            cwd=COMPOSE_FOLDER,
            env=environ,
            capture_output=True,
            text=True,
            check=False,
        )
        assert exit_code == done.returncode, done.stdout + done.stderr
        return done.stdout + done.stderr

    try:
        assert "Pulling" not in compose("up --build --detach")
        wait_until(lambda: all(is_ready(node.client_port) for node in topology.nodes), timeout_seconds=90)
        (id,) = {call(node.client_port, "/health")[1]["cluster"] for node in topology.nodes}
        assert re.fullmatch("[0-9a-f]{16}", id)
        assert all(call(node.client_port, "/status")[1]["partitions_allowed"] for node in topology.nodes)
        secret = compose(f"exec -T node1 cat {SHARED_VOLUME}/cluster-secret")
        assert re.fullmatch("[0-9a-f]{64}\n", secret)
        assert compose("exec -T node2 mufakat serve --check") == "The settings are valid.\n"
        compose("down")
        compose("up --detach")
        wait_until(lambda: all(is_ready(node.client_port) for node in topology.nodes), timeout_seconds=90)
        assert call(topology.nodes[-1].client_port, "/health")[1]["cluster"] == id
        assert compose(f"exec -T node3 cat {SHARED_VOLUME}/cluster-secret") == secret
        compose("kill node2")
        assert f"`docker compose {flags}start node2`" in compose("exec -T node1 mufakat doctor", exit_code=1)
    finally:
        compose("--profile monitoring down --volumes")
        call_docker("image", "rm", "--force", "--no-prune", NEW_IMAGE)


@pytest.mark.parametrize("file", ["docker-compose.yml", "docker-compose.combined.yml"])
@pytest.mark.parametrize("given", [{}, {"MUFAKAT_IMAGE": "registry.example.org/mufakat:1"}], ids=["default", "given"])
def test_any_node_pulls_a_given_image_but_not_the_default_image(base_image, file, given):
    """`docker compose up queue1` must work on a host without the image."""
    compose = detect_engine().compose
    # Compose 1 ignores the policy, and builds before it pulls.
    has_policies = not subprocess.check_output([*compose, "version", "--short"]).startswith(b"1.")

    printed = subprocess.check_output([*compose, "-f", file, "config"], cwd=COMPOSE_FOLDER, env=ENVIRON | given)

    services = yaml.safe_load(printed)["services"]
    # With a policy, `docker compose pull` would not update an image that the host already has.
    assert "pull_policy" not in services.pop("node1")
    policies = {service.get("pull_policy") for service in services.values() if "mufakat" in service["image"]}
    assert policies == {"never" if has_policies and not given else None}


@pytest.mark.parametrize("file", ["docker-compose.yml", "docker-compose.combined.yml"])
@pytest.mark.parametrize(("given", "expected"), COMPOSE_CASES)
def test_compose_allows_partitions_by_default_only_on_loopback(base_image, file, given, expected):
    command = [*detect_engine().compose, "-f", file, "config"]

    printed = subprocess.check_output(command, cwd=COMPOSE_FOLDER, env=ENVIRON | SECRET | given)

    services = yaml.safe_load(printed)["services"].values()
    environs = [each["environment"] for each in services if "mufakat" in each["image"]]
    found = [load_settings({name: str(value or "") for name, value in each.items()}) for each in environs]
    assert {expected} == {settings.allow_partitions for settings in found}


def test_only_the_container_with_the_busy_redis_port_turns_it_off(tmp_path, built_image):
    offset = free_port_offset("combined")
    first = REDIS_PORT + offset
    environ = {**ENVIRON, "MUFAKAT_IMAGE": built_image}
    context = LauncherContext(Home(tmp_path), environ)

    try:
        with socket.create_server(("127.0.0.1", first + 1)):
            up(context, UpOptions("combined", "docker", offset))

        assert [f"127.0.0.1:{first}", None, f"127.0.0.1:{first + 2}"] == served(context)
        assert f"port {first + 1} was in use" in call(8002 + offset, "/status")[1]["redis_problem"]
    finally:
        down(context, wipe=True)
