"""Tests that the compose files, the docs and the code agree on nodes, ports and settings."""

import re
from dataclasses import replace

import pytest

from mufakat_server.services.cli.main import main
from mufakat_server.services.tools.launcher.backends.compose_files import volume_prefix
from mufakat_server.services.tools.launcher.home import Record, new_cluster
from mufakat_server.services.tools.launcher.redis_ports import redis_port, redis_site
from mufakat_server.services.tools.launcher.settings import SHARED
from mufakat_server.services.tools.launcher.topology import TOPOLOGIES
from tests.cluster.tools import ROOT

COMPOSE_FILES = {"separated": "docker-compose.yml", "combined": "docker-compose.combined.yml"}
HOST = "${MUFAKAT_PUBLISH:-127.0.0.1}"

compose_files = pytest.mark.parametrize(
    ("topology", "text"),
    [(topology, (ROOT / "docker" / COMPOSE_FILES[name]).read_text()) for name, topology in TOPOLOGIES.items()],
    ids=list(TOPOLOGIES),
)


def quoted(text: str, variable: str) -> str:
    """Returns the value of a variable in a compose file, which may span several lines, or "" if it is not set."""
    told = re.search(rf'{variable}: "(.*?)"', text, flags=re.DOTALL)
    return re.sub(r"\\\n\s*", "", told[1] if told else "")


def compose_services(text: str) -> dict[str, str]:
    """Returns the text of each service in a compose file by name. Skips optional services, which have a profile."""
    body = text.partition("\nservices:\n")[2].partition("\nvolumes:\n")[0]
    parts = re.split(r"^  (\w+):\n", body, flags=re.MULTILINE)[1:]
    services = zip(parts[::2], parts[1::2], strict=True)
    return {name: service for name, service in services if "    profiles: " not in service}


@compose_files
def test_compose_file_has_the_nodes_of_its_topology(topology, text):
    """The YAML repeats the table in `topology.py`, so that compose can be used directly."""
    services = compose_services(text)

    assert list(services) == [node.id for node in topology.nodes]
    # Concurrent builds of the same image name conflict.
    assert [name for name, service in services.items() if "build:" in service] == [topology.nodes[0].id]
    for node in topology.nodes:
        port, service = node.client_port, services[node.id]
        assert f"MUFAKAT_NODE_ID: {node.id}\n" in service
        assert f"MUFAKAT_CLIENT_PORT: {port}\n" in service
        assert f"MUFAKAT_NODES: 127.0.0.1:{port}\n" in service
        published = f'"${{MUFAKAT_PUBLISH:-127.0.0.1}}:${{MUFAKAT_PORT_{node.id.upper()}:-{port}}}:{port}"'
        assert published in service
        assert f"- {volume_prefix(topology.name)}cluster-id:/var/lib/mufakat-shared\n" in service
        cluster = ",".join(f"{other.id}={other.id}:{other.client_port}" for other in topology.companions(node))
        assert f"MUFAKAT_GROUPS: {','.join(node.groups)}\n  MUFAKAT_CLUSTER: {cluster}\n" in text


@compose_files
def test_compose_file_publishes_the_redis_ports(topology, text):
    """The published ports and the addresses announced to Redis clients match those of `mufakat up`."""
    cluster = replace(new_cluster(), record=Record("docker", topology.name))
    services = compose_services(text)

    for node in topology.nodes:
        port = redis_port(cluster, node)
        published = f':${{MUFAKAT_REDIS_PORT_{node.id.upper()}:-{port}}}:6380"'
        assert (published in services[node.id]) == ("cache" in node.groups)

    site = redis_site(cluster, lambda node, port: f"{HOST}:${{MUFAKAT_REDIS_PORT_{node.id.upper()}:-{port}}}")
    assert quoted(text, "MUFAKAT_REDIS_SITE") == site


@compose_files
def test_compose_file_passes_on_every_cluster_setting(topology, text):
    environment = text.partition("x-environment:")[2].partition("\n\n")[0]

    handed_on = set(re.findall(r"^  (MUFAKAT_\w+):", environment, flags=re.MULTILINE))

    handed_on |= set(re.findall(r"^  _(MUFAKAT_\w+): \$\{\1:-\}$", environment, flags=re.MULTILINE))
    of_the_file = {"MUFAKAT_SITE", "MUFAKAT_SITE_NODES", "MUFAKAT_REDIS_SITE"}
    assert handed_on - of_the_file == {*SHARED, "MUFAKAT_CLUSTER_ID", "MUFAKAT_CLUSTER_SECRET"}


@compose_files
def test_compose_file_lists_the_addresses_of_each_group(topology, text):
    """A node gives the published ports to clients of another group, and relays the page's requests to all nodes."""
    site = topology.site(lambda node: f"{HOST}:${{MUFAKAT_PORT_{node.id.upper()}:-{node.client_port}}}")
    nodes = ",".join(f"{node.id}={node.id}:{node.client_port}" for node in topology.nodes)

    assert quoted(text, "MUFAKAT_SITE") == site
    assert quoted(text, "_MUFAKAT_SITE_INTERNAL") == topology.site(lambda node: f"{node.id}:{node.client_port}")
    assert topology.name != "separated" or quoted(text, "MUFAKAT_SITE_NODES") == nodes


def test_docs_list_exactly_the_existing_commands():
    text = (ROOT / "docs/reference/commands.md").read_text()

    table = text.partition("## Server commands")[2].partition("\n## ")[0]
    told = set(re.findall(r"`([a-z-]+)`", " ".join(re.findall(r"^\|([^|]*)\|", table, flags=re.MULTILINE))))

    assert told == set(main.commands)


def test_readme_only_mentions_ports_of_a_topology():
    ports = {node.client_port for topology in TOPOLOGIES.values() for node in topology.nodes}

    named = {int(port) for port in re.findall(r"127\.0\.0\.1:(\d+)", (ROOT / "README.md").read_text())}

    assert named
    assert named <= ports
