"""Gives each node its own network namespace. This process is a further machine, for the clients and the name server.

The process first leaves the host's network and mounts. All later changes are private, and end with the process.
"""

import ctypes
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from bench.faults.namespaces import NoNamespaces

SUBNET = "192.0.2"
OWN_ADDRESS = f"{SUBNET}.254"
#: A lossy link drops longer packets. Heartbeats and their acknowledgements are shorter.
PACKET_BYTES_MAX = 1_200
CLONE_NEWNS, CLONE_NEWNET = 0x0002_0000, 0x4000_0000


def _run(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise NoNamespaces(f"{' '.join(command)}: {done.stderr.strip()}")


def _leave_the_host() -> None:
    """Call this before any other thread starts, because only the calling thread leaves."""
    if sys.platform != "linux" or os.geteuid() or not all(map(shutil.which, ("ip", "nft", "mount"))):
        raise NoNamespaces("This test needs Linux, root, and the commands `ip` (iproute2) and `nft` (nftables).")
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS | CLONE_NEWNET):
        raise NoNamespaces(f"This test cannot create its namespaces: {os.strerror(ctypes.get_errno())}.")
    _run("mount", "--no-mtab", "--make-rprivate", "/")
    # /etc/resolv.conf may be a link into /run. That folder also has the sockets of the host's caching resolvers.
    resolver = Path("/etc/resolv.conf").resolve()
    _run("mount", "--no-mtab", "--types", "tmpfs", "private", "/run")
    own = Path("/run/private-resolv.conf")
    own.write_text(f"nameserver {OWN_ADDRESS}\n")
    if resolver.is_relative_to("/run"):
        resolver.parent.mkdir(parents=True, exist_ok=True)
        resolver.touch()
    _run("mount", "--no-mtab", "--bind", str(own), str(resolver))


class Machines:
    """Creates `count` machines on one bridge. Raises NoNamespaces."""

    def __init__(self, count: int) -> None:
        _leave_the_host()
        self._names = [f"machine{number}" for number in range(1, count + 1)]
        self.addresses = [f"{SUBNET}.{number}" for number in range(1, count + 1)]
        _run("ip", "link", "set", "lo", "up")
        # Without its own hardware address, a bridge takes that of a port.
        _run("ip", "link", "add", "name", "switch", "address", "02:00:00:00:00:fe", "up", "type", "bridge")
        _run("ip", "address", "add", f"{OWN_ADDRESS}/24", "dev", "switch")
        for name in self._names:
            _run("ip", "netns", "add", name)
            _run("ip", "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", name)
            _run("ip", "link", "set", name, "master", "switch", "up")
            for device in ("lo", "eth0"):
                _run("ip", "-netns", name, "link", "set", device, "up")
        self.move(dict(enumerate(self.addresses)))

    def prefix(self, number: int) -> tuple[str, ...]:
        """Returns the command prefix that runs a program on a machine."""
        return "ip", "netns", "exec", self._names[number]

    def move(self, addresses: Mapping[int, str]) -> None:
        """Gives these machines new addresses."""
        for number, address in addresses.items():
            self.addresses[number] = address
            _run("ip", "-netns", self._names[number], "address", "flush", "dev", "eth0")
            _run("ip", "-netns", self._names[number], "address", "add", f"{address}/24", "dev", "eth0")
        # A real machine announces its new address.
        _run("ip", "neighbour", "flush", "all")
        for name in self._names:
            _run("ip", "-netns", name, "neighbour", "flush", "all")

    def lose_large_packets(self, sender: int, to: int) -> None:
        """The receiver drops the packets, so the sender gets no error."""
        _run(
            *self.prefix(to),
            "nft",
            "add table ip faults; add chain ip faults input { type filter hook input priority 0; }; "
            f"add rule ip faults input ip saddr {self.addresses[sender]} meta length > {PACKET_BYTES_MAX} drop",
        )

    def mend(self) -> None:
        for number in range(len(self._names)):
            _run(*self.prefix(number), "nft", "flush ruleset")
