"""Selects the compose file for a topology (a named set of nodes), and generates the files that extend it.

A node that `mufakat member add` creates is an ordinary compose service, so compose starts, stops and deletes it
with the others. Common container settings are defined only in the files in docker/. The generated file starts with
a copy of these settings, because YAML anchors do not work across files.
"""

import json
from pathlib import Path

from mufakat_server.common.settings.variable_names import PORT_VARIABLE_PREFIX, REDIS_PORT_VARIABLE_PREFIX

from ..home import Cluster, Home, write_file
from ..redis_ports import redis_environ
from ..topology import REDIS_PORT, SEPARATED, Node, Topology
from .docker_engine import COMPOSE_FOLDER

#: Separates the common settings of a compose file from its services.
SERVICES = "\nservices:\n"

#: Names of the generated files in the cluster's home folder.
ADDED_FILE = "compose-added.yml"
REDIS_FILE = "compose-redis.yml"

SERVICE = """
  "{node.id}":
    <<: *container
    environment:
      <<: *environment
      MUFAKAT_NODE_ID: "{node.id}"
      MUFAKAT_GROUPS: {groups}
      MUFAKAT_CLUSTER: {cluster}
      MUFAKAT_JOIN: "true"
      MUFAKAT_CLIENT_PORT: {port}
      MUFAKAT_NODES: 127.0.0.1:{port}
    ports:
      - "${{MUFAKAT_PUBLISH:-127.0.0.1}}:${{{published}}}:{port}"
{redis}    volumes:
      - {prefix}{node.id}:/var/lib/mufakat
      - {prefix}cluster-id:/var/lib/mufakat-shared
      - "${{MUFAKAT_CERTS:-certs}}:/certs:ro"
      - "${{MUFAKAT_TOKEN_MOUNT:-certs}}:/tokens:ro"
"""

#: Used only for nodes that host the cache.
REDIS_PORT_LINE = """\
      - "${{MUFAKAT_PUBLISH:-127.0.0.1}}:${{{published}}}:{port}"
"""


def port_variable(node: Node, prefix: str = PORT_VARIABLE_PREFIX) -> str:
    """Returns the name of the compose variable for a node's published port. `prefix` selects HTTP or Redis."""
    return f"{prefix}{node.id.upper().replace('-', '_').replace('.', '_')}"


def volume_prefix(topology_name: str) -> str:
    """Returns the prefix of a topology's volume names. It is needed because topologies reuse ids such as node1."""
    return "" if topology_name == SEPARATED.name else f"{topology_name}-"


def address(node: Node, port_offset: int) -> str:
    """Returns a node's address in the container network. Its port there is the host port minus `port_offset`."""
    return f"{node.id}:{node.client_port - port_offset}"


def compose_files(home: Home, topology: Topology, port_offset: int) -> tuple[Path, ...]:
    """Returns the files for `compose -f`, after generating the file for added nodes. Raises OSError."""
    name = "docker-compose.yml" if topology.name == SEPARATED.name else f"docker-compose.{topology.name}.yml"
    founding = COMPOSE_FOLDER / name
    added = [node for node in topology.nodes if node.id in topology.added]
    path = home.root / ADDED_FILE
    if not added:
        path.unlink(missing_ok=True)
        return (founding,)
    common = founding.read_text(encoding="utf-8").partition(SERVICES)[0]
    write_file(path, common + SERVICES + _services(topology, added, port_offset))
    return founding, path


def busy_redis_files(home: Home, cluster: Cluster, host: str) -> tuple[Path, ...]:
    """Generates and returns a file that turns off the busy Redis ports, if there are any. Raises OSError."""
    path = home.root / REDIS_FILE
    if not cluster.busy_redis_ports:
        path.unlink(missing_ok=True)
        return ()
    nodes = cluster.nodes().members("cache")
    services = {node.id: {"environment": redis_environ(cluster, node, host)} for node in nodes}
    write_file(path, json.dumps({"services": services}, indent=2))
    return (path,)


def _redis_port_line(node: Node) -> str:
    return REDIS_PORT_LINE.format(published=port_variable(node, REDIS_PORT_VARIABLE_PREFIX), port=REDIS_PORT)


def _services(topology: Topology, added: list[Node], port_offset: int) -> str:
    prefix = volume_prefix(topology.name)
    services = [
        SERVICE.format(
            node=node,
            groups=",".join(node.groups),
            cluster=",".join(f"{each.id}={address(each, port_offset)}" for each in topology.companions(node)),
            port=node.client_port - port_offset,
            published=port_variable(node),
            redis=_redis_port_line(node) if "cache" in node.groups else "",
            prefix=prefix,
        )
        for node in added
    ]
    volumes = "".join(f'  "{prefix}{node.id}":\n' for node in added)
    return f"{''.join(services)}\nvolumes:\n{volumes}"
