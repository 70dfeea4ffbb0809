"""Starts a node on each machine with the settings of docs/operate/deployment.md, in their form with host names."""

import os
import re
import subprocess
from pathlib import Path

from bench.node import Node
from bench.nodes import MUFAKAT, Nodes
from bench.users import Address
from tests.chaos.network.machines import Machines
from tests.helpers import code_blocks

CLIENT_PORT, REDIS_PORT = 8000, 6380


def documented_settings(folder: Path) -> str:
    """Runs the page's command, and returns the settings of the first machine."""
    (command,) = code_blocks("operate/deployment.md", "bash")
    assert command.count("/etc/") == 1, "the command must write no other file of the host"
    subprocess.run(["sh", "-c", command.replace("/etc/", "./")], cwd=folder, check=True)
    settings = (folder / "mufakat.env").read_text().replace("LISTEN_HOST=10.0.0.1", "LISTEN_HOST=0.0.0.0")
    return re.sub(r"10\.0\.0\.(\d)", r"node\1.example", settings)


class DeployedNodes(Nodes):
    """`addresses` has the current IP addresses, so that the test itself reaches each node without a name."""

    def __init__(self, home: Path, machines: Machines) -> None:
        super().__init__(home, [(address, CLIENT_PORT) for address in machines.addresses])
        self._machines = machines
        self._settings = documented_settings(home)
        self.hosts = [f"{id}.example" for id in self.ids]
        #: The token of each role.
        self.tokens: dict[str, str] = dict(re.findall(r"(admin|client):(\w+)", self._settings))

    def by_name(self, port: int) -> list[Address]:
        return [(host, port) for host in self.hosts]

    def start(self, number: int) -> None:
        id = self.ids[number]
        self.addresses = tuple((address, CLIENT_PORT) for address in self._machines.addresses)
        settings = self._settings.replace("NODE_ID=node1", f"NODE_ID={id}")
        environ = dict(line.split("=", 1) for line in settings.splitlines())
        environ |= {"PATH": os.environ["PATH"], "MUFAKAT_DATA_DIR": str(self.home / id)}
        command = (*self._machines.prefix(number), str(MUFAKAT))
        self._nodes[number] = Node(command, self.addresses[number], environ, self.home / f"{id}.log")
