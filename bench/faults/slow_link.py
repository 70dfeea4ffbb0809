"""Measures the leader's memory use and the amount of resent data when a follower has a low-bandwidth link.

    python -m bench.faults.slow_link [--megabytes 60] [--line 0.7]      (`make bench-thin-line`)

Three nodes run on this host. Traffic to the third node passes through a proxy that is limited to `--line` MB/s.
Clients write a large burst, and the follower then catches up at the speed of the link.
"""

import argparse
import asyncio
import os
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path

from aiohttp import ClientSession

from bench.nodes import Nodes
from mufakat_server.common.config import PEER_PORT_OFFSET
from mufakat_server.services.launcher.probe import ask_status

HOST, PORT, LINE_PORT = "127.0.0.1", 9301, 9309
VALUE_BYTES = 20_000
CLIENTS = 16
GIVE_UP_SECONDS = 600.0
#: Read size and buffer size of the proxy per connection. Further data waits at the sender.
PIECE_BYTES = 16 << 10


class ThrottledProxy:
    """A TCP proxy with one bandwidth limit for all connections. The reverse direction is not limited."""

    def __init__(self, port: int, to: int, bytes_per_s: float) -> None:
        self._port, self._to, self._bytes_per_s = port, to, bytes_per_s
        self.carried_bytes = 0
        self._free_at = 0.0
        threading.Thread(target=lambda: asyncio.run(self._serve()), daemon=True).start()

    async def _serve(self) -> None:
        server = await asyncio.start_server(self._connected, HOST, self._port, limit=PIECE_BYTES)
        await server.serve_forever()

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            there, back = await asyncio.open_connection(HOST, self._to)
            await asyncio.gather(self._pass_on(reader, back, is_thin=True), self._pass_on(there, writer))

    async def _pass_on(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, is_thin: bool = False
    ) -> None:
        with suppress(OSError):
            while data := await reader.read(PIECE_BYTES):
                if is_thin:
                    self.carried_bytes += len(data)
                    now = time.monotonic()
                    self._free_at = max(self._free_at, now) + len(data) / self._bytes_per_s
                    await asyncio.sleep(self._free_at - now)
                writer.write(data)
                await writer.drain()
        writer.close()


class NodesWithSlowLink(Nodes):
    """A cluster in which the other nodes reach the last node through the proxy."""

    def start(self, number: int) -> None:
        ports = [port for _, port in self.addresses]
        if number < len(ports) - 1:
            ports[-1] = LINE_PORT
        self._environ["MUFAKAT_CLUSTER"] = ",".join(
            f"{id}={HOST}:{port}" for id, port in zip(self.ids, ports, strict=True)
        )
        super().start(number)


def resident_mb(nodes: Nodes, number: int) -> float:
    process = nodes.processes[number]
    assert process is not None
    pages = int(Path(f"/proc/{process.pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") / 1e6


async def write(count: int) -> None:
    """Enqueues `count` messages through the first two nodes."""
    body = {"queue": "thin", "payload": "x" * VALUE_BYTES}

    async def some(session: ClientSession, first: int) -> None:
        for number in range(first, count, CLIENTS):
            async with session.post(f"http://{HOST}:{PORT + number % 2}/queue/push", json=body) as answer:
                answer.raise_for_status()

    async with ClientSession() as session:
        await asyncio.gather(*(some(session, first) for first in range(CLIENTS)))


def places(nodes: Nodes) -> list[tuple[str, int]]:
    """Returns the role and the commit index of each node."""
    found = []
    for address in nodes.addresses:
        told = ask_status(*address)
        group = None if isinstance(told, str) else told.groups["queue"]
        found.append(("", 0) if group is None else (group.role, group.commit_index))
    return found


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--megabytes", type=int, default=60, help="Size of the write burst.")
    parser.add_argument("--line", type=float, default=0.7, help="Bandwidth of the link in MB/s.")
    options = parser.parse_args()
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="mufakat-thin-line-")))
        nodes = NodesWithSlowLink(home, [(HOST, PORT + number) for number in range(3)], MUFAKAT_GROUPS="queue")
        stack.callback(nodes.stop_all)
        line = ThrottledProxy(LINE_PORT + PEER_PORT_OFFSET, PORT + 2 + PEER_PORT_OFFSET, options.line * 1e6)
        # Start the third node last, so that it does not become the leader.
        for number in range(3):
            nodes.start(number)
            nodes.wait_ready([] if number == 0 else range(number + 1))
        leader = next(number for number, (role, _) in enumerate(places(nodes)) if role == "leader")
        before_mb, carried_before = resident_mb(nodes, leader), line.carried_bytes
        began = time.monotonic()
        asyncio.run(write(options.megabytes * 1_000_000 // VALUE_BYTES))
        written_s = time.monotonic() - began
        most_mb = other_mb = 0.0
        while time.monotonic() - began < GIVE_UP_SECONDS:
            most_mb = max(most_mb, resident_mb(nodes, leader))
            other_mb = max(other_mb, resident_mb(nodes, 1 - leader))
            committed = [index for _, index in places(nodes)]
            carried_mb = (line.carried_bytes - carried_before) / 1e6
            missing = max(committed) - committed[2]
            print(f"\r{carried_mb:6.1f} MB over the link, {missing} entries to go ", end="", flush=True)
            if not missing:
                break
            time.sleep(0.5)
        else:
            print("\nThe follower did not catch up.")
            return 1
        seconds = time.monotonic() - began
    print(f"\r{options.megabytes} MB were written in {written_s:.1f} s. The link carries {options.line} MB/s.")
    times = carried_mb / options.megabytes
    print(f"The follower caught up in {seconds:.0f} s. It received {carried_mb:.1f} MB, {times:.2f} times as much.")
    print(f"The leader used {before_mb:.0f} MB, then {most_mb:.0f} MB at most; the other follower {other_mb:.0f} MB.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
