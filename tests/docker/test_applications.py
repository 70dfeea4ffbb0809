"""Tests programs in other containers, on the host and on another network (docs/clients/containers.md)."""

import json
import re
import subprocess
from contextlib import contextmanager
from ipaddress import ip_network

import pytest

from mufakat_server.services.tools.launcher.backends.docker_engine import call_docker, detect_engine
from mufakat_server.services.tools.launcher.commands.nodes import kill_leader
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext, UpOptions, down, up
from mufakat_server.services.tools.launcher.home import Home
from tests.cluster.tools import GROUPS, free_port_offset, wait_until
from tests.docker.conftest import ENVIRON, PROJECT
from tests.docker.containers import container_of
from tests.helpers import code_blocks

pytestmark = pytest.mark.docker

NETWORK = f"{PROJECT}_default"
TOKEN = "only-for-this-test"

#: Uses all services from the address in its first argument. Prints the addresses that the nodes give it.
VISITOR = f"""
import json, socket, sys, urllib.request, mufakat.sync
address, queue, redis = sys.argv[1:]
with mufakat.sync.connect(f"http://{{address}}", token="{TOKEN}") as client, client.lock("visit"):
    client.cache().put("visit", 1)
    client.queue("visits").send(1)
headers = {{"X-Amz-Target": "AmazonSQS.GetQueueUrl", "Authorization": "Bearer {TOKEN}"}}
request = urllib.request.Request(f"http://{{queue}}/", b'{{"QueueName": "visits"}}', headers)
host, port = redis.split(":")
connection = socket.create_connection((host, int(port)))
connection.sendall(b"AUTH {TOKEN}\\r\\nSENTINEL GET-MASTER-ADDR-BY-NAME cache2\\r\\nQUIT\\r\\n")
reply = connection.makefile().read().split()
print(json.load(urllib.request.urlopen(request))["QueueUrl"], f"{{reply[3]}}:{{reply[5]}}")
"""


@contextmanager
def application(folder):
    """Runs the application of the manual, and yields a function that returns its output."""
    (compose_file,), (program,) = (code_blocks("clients/containers.md", each) for each in ("yaml", "python"))
    (folder / "docker-compose.yml").write_text(compose_file.replace("mufakat_default", NETWORK))
    (folder / "app.py").write_text(program)
    (folder / "app.py").chmod(0o644)

    def compose(*arguments):
        command = [*detect_engine().compose, "-p", f"{PROJECT}-app", *arguments]
        return subprocess.check_output(command, cwd=folder, env=ENVIRON, text=True, stderr=subprocess.STDOUT)

    try:
        compose("up", "--detach")
        container = compose("ps", "--quiet").strip()
        yield lambda: call_docker("logs", container, with_errors=True)
    finally:
        compose("down", "--timeout", "0")


def test_application_container_has_no_failed_call_while_each_leader_is_killed(separated, tmp_path):
    with application(tmp_path) as output:

        def wait_rounds():
            lines = len(output().splitlines())
            wait_until(lambda: len(output().splitlines()) >= lines + 5, timeout_seconds=60)
            assert re.fullmatch(r"(round \d+\n)+", output()), output()

        wait_rounds()
        for group in GROUPS:
            kill_leader(separated.surroundings, group)
            wait_rounds()
        rounds = [int(line.split()[1]) for line in output().splitlines()]

    assert rounds == list(range(1, len(rounds) + 1))
    print(f"{len(rounds)} rounds, no failed call")


@pytest.mark.parametrize("publish", ["0.0.0.0", "the host's address"])
def test_programs_everywhere_reach_all_services_from_one_address(tmp_path, built_image, publish):
    """A container on Docker's default network stands for another machine, because it reaches only published ports."""
    (network, *_) = json.loads(call_docker("network", "inspect", "bridge"))[0]["IPAM"]["Config"]
    # An engine omits the gateway until its first restart.
    gateway = network.get("Gateway") or str(ip_network(network["Subnet"])[1])
    is_open, offset = publish == "0.0.0.0", free_port_offset("separated")
    given = {"IMAGE": built_image, "PUBLISH": publish if is_open else gateway, "AUTH_TOKENS": f"admin:{TOKEN}"}
    context = LauncherContext(Home(tmp_path), ENVIRON | {f"MUFAKAT_{name}": text for name, text in given.items()})

    def visit(network, *addresses):
        command = ("python", "-c", VISITOR, *addresses)
        return call_docker("run", "--rm", "--network", network, built_image, *command).split()

    try:
        up(context, UpOptions("separated", "docker", offset))
        local = "127.0.0.1" if is_open else gateway
        for network, host in (("host", local), ("bridge", gateway)):
            found = visit(network, *(f"{host}:{port + offset}" for port in (8000, 8100, 6380)))
            assert found == [f"http://{host}:{8100 + offset}/000000000000/visits", f"{local}:{6381 + offset}"]
        found = visit(NETWORK, "node1:8000", "queue1:8100", "cache1:6380")
        assert found == ["http://queue1:8100/000000000000/visits", "cache2:6380"]
        inside = call_docker("exec", container_of("queue1"), "mufakat", "cache", "get", "visit", "--token", TOKEN)
        assert inside == "1\n"
        assert LauncherContext(Home(tmp_path), ENVIRON).require_backend().host == local
    finally:
        down(context, wipe=True)
