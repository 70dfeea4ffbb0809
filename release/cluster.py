"""Starts a temporary cluster of three nodes from an artifact, and checks what the cluster serves."""

import json
import random
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.protocols.http import pages
from mufakat_server.services.protocols.http.openapi.document import document
from mufakat_server.services.tools.launcher.processes import is_port_free
from mufakat_server.services.tools.launcher.topology import COMBINED, REDIS_PORT
from release.commands import ReleaseError, run, uninterrupted

CLIENT_PROGRAM = Path(__file__).with_name("client_program.py")
HOST = "127.0.0.1"
#: The highest offset keeps the peer ports below the ports that the kernel assigns to outgoing connections.
PORT_OFFSETS = range(1_000, 14_000)
WAIT_SECONDS_MAX = 30.0


@dataclass(frozen=True, slots=True)
class Cluster:
    #: The folder in which `mufakat up` ran.
    folder: Path
    offset: int

    @property
    def ports(self) -> list[int]:
        return [node.client_port + self.offset for node in COMBINED.nodes]

    @property
    def address(self) -> str:
        return f"http://{HOST}:{self.ports[0]}"

    def get(self, path: str, node: int = 0) -> bytes:
        url = f"http://{HOST}:{self.ports[node]}{path}"
        try:
            with build_opener(ProxyHandler({})).open(url, timeout=WAIT_SECONDS_MAX) as response:
                return bytes(response.read())
        except OSError as error:
            raise ReleaseError(f"GET {url} failed: {error}.") from error


@contextmanager
def running_cluster(
    mufakat: Sequence[str | Path], folder: Path, mode: str = "local", /, **environ: str
) -> Iterator[Cluster]:
    """Runs a cluster with the command `mufakat`, on free ports, with its data in `folder`. Deletes it at the end."""
    cluster = Cluster(folder, _free_offset())
    up = ("up", "--topology", COMBINED.name, "--mode", mode, "--port-offset", str(cluster.offset))
    try:
        run(*mufakat, *up, cwd=folder, **environ)
        _wait_for_newest_log_version(cluster)
        yield cluster
    finally:
        # `up` writes this file before it starts a node. Without the file, `down` would fail.
        if (folder / ".mufakat" / "cluster.json").exists():
            with uninterrupted():
                run(*mufakat, "down", "--wipe", cwd=folder, **environ)


def check_nodes(cluster: Cluster, source: Path, version: str) -> None:
    """Compares the version, `/openapi.json` and the web pages with the source. Raises ReleaseError if they differ."""
    served = json.loads(cluster.get("/openapi.json"))
    reported = {json.loads(cluster.get("/status", node))["version"] for node in range(len(cluster.ports))}
    if (versions := reported | {served["info"]["version"]}) != {version}:
        raise ReleaseError(f"The nodes report the version {', '.join(sorted(versions))} instead of {version}.")

    expected = json.loads(json.dumps(document(OPERATIONS)))
    if wrong := [part for part in ("paths", "components") if served[part] != expected[part]]:
        raise ReleaseError(f"/openapi.json differs from the source in its {' and '.join(wrong)}.")

    web = source / "services" / "protocols" / "web"
    files = {url: web / path.relative_to(pages.FOLDER) for url, path in pages.PAGES.items()}
    files |= {f"/web/{name}": web / name for name in run("git", "ls-files", cwd=web).splitlines()}
    if wrong := [url for url, path in files.items() if cluster.get(url) != path.read_bytes()]:
        raise ReleaseError(f"These files of the web page differ from the source: {', '.join(wrong)}.")


def check_client(cluster: Cluster, environment: Path, version: str) -> None:
    """Checks the version of the command in a virtual environment, and uses the cluster with its library."""
    printed = run(environment / "bin" / "mufakat", "--version", cwd=cluster.folder)
    if {line.rpartition(" ")[2] for line in printed.splitlines()} != {version}:
        raise ReleaseError(f"`mufakat --version` prints {printed!r} instead of {version}.")
    run(environment / "bin" / "python", "-I", CLIENT_PROGRAM, cluster.address, cwd=cluster.folder)


def _free_offset() -> int:
    ports = [port for node in COMBINED.nodes for port in (node.client_port, COMBINED.peer_port(node))]
    ports += range(REDIS_PORT, REDIS_PORT + len(COMBINED.nodes))
    for offset in random.sample(PORT_OFFSETS, 100):
        if all(is_port_free(HOST, port + offset) for port in ports):
            return offset
    raise ReleaseError("No free ports were found for a cluster.")


def _wait_for_newest_log_version(cluster: Cluster) -> None:
    """A new cluster is ready a moment before it accepts the commands of the newest log version."""
    until = time.monotonic() + WAIT_SECONDS_MAX
    while any(each["version"] != each["known"] for each in json.loads(cluster.get("/status"))["groups"].values()):
        if time.monotonic() > until:
            raise ReleaseError(f"The cluster did not reach its newest log version within {WAIT_SECONDS_MAX:.0f} s.")
        time.sleep(0.1)
