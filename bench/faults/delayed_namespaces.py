"""Adds latency to `Networks`, as between distant hosts.

Needs the Debian packages vde-switch and vde-wirefilter. A `wirefilter` link that delays every packet is inserted
between each node and the bridge. Clients get a separate link without delay to each node.
"""

import shutil
import subprocess
import tempfile
from pathlib import Path

from bench.faults.namespaces import Networks, NoNamespaces, ip

#: A round trip crosses the delay links of both nodes, once in each direction.
PASSES = 4


class SlowNetworks(Networks):
    """A context manager for the namespaces. There is no added latency until `set_round_trip` is called."""

    def __init__(self, count: int) -> None:
        super().__init__(count)
        self._folder = tempfile.TemporaryDirectory(prefix="mufakat-cables-")
        self._switches: list[subprocess.Popen[bytes]] = []
        self._cables: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> SlowNetworks:
        missing = [name for name in ("vde_switch", "wirefilter") if shutil.which(name) is None]
        if missing:
            raise NoNamespaces(f"there is no {missing[0]}; on Debian: apt-get install vde-switch vde-wirefilter")
        super().__enter__()
        return self

    def __exit__(self, *_: object) -> None:
        self._end(self._cables)
        self._end(self._switches)
        super().__exit__()
        self._folder.cleanup()

    def set_round_trip(self, milliseconds: float) -> None:
        """Sets the minimum round-trip time between any two nodes."""
        if not self._switches:
            for number, name in enumerate(self.names):
                self._put_between(number, f"{name}v")
        self._end(self._cables)
        for number in range(len(self.names)):
            self._cables.append(
                self._run(
                    "wirefilter",
                    "-v",
                    f"{self._socket(number)}:tap://far{number}",
                    "-d",
                    f"{milliseconds / PASSES:g}",
                )
            )

    def _put_between(self, number: int, port: str) -> None:
        """Connects the node's port to one tap device and the bridge to another. The delay link will join the two
        taps."""
        near, far, hub = f"near{number}", f"far{number}", f"hub{number}"
        ip("-n", self.bridge, "link", "add", hub, "type", "bridge")
        for tap in (near, far):
            ip("-n", self.bridge, "tuntap", "add", "dev", tap, "mode", "tap")
        for each, master in ((port, hub), (near, hub), (far, "bridge")):
            ip("-n", self.bridge, "link", "set", each, "master", master, "up")
        ip("-n", self.bridge, "link", "set", hub, "up")
        self._put_clients_beside(number, hub)
        self._switches.append(self._run("vde_switch", "--hub", "--tap", near, "--sock", self._socket(number)))

    def _put_clients_beside(self, number: int, hub: str) -> None:
        """Adds a direct link from the host to this node. Only traffic for this node uses the link."""
        end, host = f"{self.bridge}d{number}", self.hosts[number]
        address = f"{host.rpartition('.')[0]}.{200 + number}"
        ip("-n", self.bridge, "link", "add", end, "type", "veth", "peer", "name", end, "netns", "1")
        ip("-n", self.bridge, "link", "set", end, "master", hub, "up")
        ip("addr", "add", f"{address}/32", "dev", end)
        ip("link", "set", end, "up")
        ip("route", "add", f"{host}/32", "dev", end, "src", address)
        for each in (end, f"{self.bridge}v"):
            # Otherwise the interface on the slow path also replies to the node's ARP requests.
            Path(f"/proc/sys/net/ipv4/conf/{each}/arp_ignore").write_text("1")

    def _socket(self, number: int) -> str:
        return str(Path(self._folder.name) / str(number))

    def _run(self, *command: str) -> subprocess.Popen[bytes]:
        """Starts a VDE program. Its standard input stays open, because the program exits at end of input."""
        return subprocess.Popen(
            ["ip", "netns", "exec", self.bridge, *command],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )

    def _end(self, processes: list[subprocess.Popen[bytes]]) -> None:
        for process in processes:
            process.kill()
            process.communicate()
        processes.clear()
