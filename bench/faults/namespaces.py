"""Creates a network namespace for each node, joined by a bridge, so that real network partitions are possible.

Needs root and `ip` from iproute2. A partition is a blackhole route on both sides. As with an unplugged cable, the
peer receives no reset. Clients run outside the namespaces and can reach every node.
"""

import os
import shutil
import subprocess


class NoNamespaces(RuntimeError):
    """Network namespaces cannot be created on this host. The message gives the reason."""


def ip(*arguments: str) -> None:
    done = subprocess.run(["ip", *arguments], capture_output=True, text=True, check=False)
    if done.returncode:
        raise NoNamespaces(f"ip {' '.join(arguments)}: {done.stderr.strip()}")


class Networks:
    """A context manager for `count` namespaces with one IP address each."""

    def __init__(self, count: int) -> None:
        tag = f"{os.getpid() % 10_000:04d}"
        self._subnet = f"10.{77 + os.getpid() % 100}.{os.getpid() // 100 % 250}"
        self.bridge = f"mfk{tag}"
        self.names = tuple(f"mfk{tag}n{number}" for number in range(1, count + 1))
        self.hosts = tuple(f"{self._subnet}.{number}" for number in range(1, count + 1))
        self._cut: set[tuple[int, int]] = set()

    def __enter__(self) -> Networks:
        if os.geteuid() != 0 or shutil.which("ip") is None:
            raise NoNamespaces("network namespaces need root and the command `ip` of iproute2")
        try:
            # The bridge gets its own namespace, because a host firewall (such as Docker's) could filter its
            # traffic.
            ip("netns", "add", self.bridge)
            ip("-n", self.bridge, "link", "add", "bridge", "type", "bridge")
            ip("-n", self.bridge, "link", "set", "bridge", "up")
            self._join("outside", f"{self.bridge}v", "1")
            ip("addr", "add", f"{self._subnet}.254/24", "dev", f"{self.bridge}v")
            ip("link", "set", f"{self.bridge}v", "up")
            for name, host in zip(self.names, self.hosts, strict=True):
                ip("netns", "add", name)
                self._join(f"{name}v", "eth0", name)
                ip("-n", name, "addr", "add", f"{host}/24", "dev", "eth0")
                ip("-n", name, "link", "set", "eth0", "up")
                ip("-n", name, "link", "set", "lo", "up")
        except NoNamespaces:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        # The kernel would delete this veth pair only after a delay, and the next instance reuses its name.
        subprocess.run(["ip", "link", "del", f"{self.bridge}v"], capture_output=True, check=False)
        for name in (*self.names, self.bridge):
            subprocess.run(["ip", "netns", "del", name], capture_output=True, check=False)

    def _join(self, port: str, end: str, namespace: str) -> None:
        """Connects `port` of the bridge to the interface `end` in `namespace` with a veth pair. "1" is the host."""
        ip("-n", self.bridge, "link", "add", port, "type", "veth", "peer", "name", end, "netns", namespace)
        ip("-n", self.bridge, "link", "set", port, "master", "bridge", "up")

    @property
    def prefixes(self) -> tuple[tuple[str, ...], ...]:
        """The command prefix that runs a program in each namespace."""
        return tuple(("ip", "netns", "exec", name) for name in self.names)

    def isolate(self, *numbers: int) -> None:
        """Drops all packets between the given nodes and the other nodes."""
        for number in numbers:
            for other in set(range(len(self.names))).difference(numbers):
                self._block(number, other)
                self._block(other, number)

    def heal(self) -> None:
        for sender, to in sorted(self._cut):
            ip("-n", self.names[sender], "route", "del", "blackhole", f"{self.hosts[to]}/32")
        self._cut.clear()

    def _block(self, sender: int, to: int) -> None:
        if (sender, to) not in self._cut:
            ip("-n", self.names[sender], "route", "add", "blackhole", f"{self.hosts[to]}/32")
            self._cut.add((sender, to))
