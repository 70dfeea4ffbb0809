"""The compose files of a topology: the one in docker/, and one that is written for the nodes that were added.

An added node is a service like the others, so compose starts, ends and deletes it with them. The rule of the file:
what containers have in common is said in docker/ alone. The second file begins with that part of the first one, since
YAML's anchors end with their file.
"""

from pathlib import Path

from mufakat_server.common.config import PORT_VARIABLE_PREFIX, REDIS_PORT_VARIABLE_PREFIX
from mufakat_server.services.launcher.engine import COMPOSE_FOLDER
from mufakat_server.services.launcher.home import Home, write_file
from mufakat_server.services.launcher.topology import REDIS_PORT, SEPARATED, Node, Topology

#: Where the services begin; before it stands what they have in common.
SERVICES = "\nservices:\n"

#: The file for added nodes, in the cluster's home.
ADDED_FILE = "compose-added.yml"

SERVICE = """
  "{node.id}":
    <<: *node
    environment:
      <<: *environment
      MUFAKAT_NODE_ID: "{node.id}"
      MUFAKAT_GROUPS: {groups}
      MUFAKAT_CLUSTER: {cluster}
      MUFAKAT_JOIN: "true"
      MUFAKAT_CLIENT_PORT: {port}
    ports:
      - "${{MUFAKAT_PUBLISH:-127.0.0.1}}:${{{published}}}:{port}"
{redis}    volumes:
      - {volume}:/var/lib/mufakat
      - "${{MUFAKAT_CERTS:-certs}}:/certs:ro"
"""

#: Only for nodes with the cache.
REDIS_PORT_LINE = """\
      - "${{MUFAKAT_PUBLISH:-127.0.0.1}}:${{{published}}}:{port}"
"""


def port_variable(node: Node, prefix: str = PORT_VARIABLE_PREFIX) -> str:
    """The variable by which a compose file is told the published port of a node: with `REDIS_PORT_VARIABLE_PREFIX`
    that for Redis's clients."""
    return f"{prefix}{node.id.upper().replace('-', '_').replace('.', '_')}"


def volume_prefix(topology_name: str) -> str:
    """What a topology's names of volumes begin with, behind that of the project: node1 is another node in each."""
    return "" if topology_name == SEPARATED.name else f"{topology_name}-"


def address(node: Node, port_offset: int) -> str:
    """Where the other containers reach a node: the offset moves published ports only."""
    return f"{node.id}:{node.client_port - port_offset}"


def compose_files(home: Home, topology: Topology, port_offset: int) -> tuple[Path, ...]:
    """The files that describe all nodes, for `-f`. This writes the second one if nodes were added. Raises OSError."""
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
            volume=prefix + node.id,
        )
        for node in added
    ]
    volumes = "".join(f'  "{prefix}{node.id}":\n' for node in added)
    return f"{''.join(services)}\nvolumes:\n{volumes}"
