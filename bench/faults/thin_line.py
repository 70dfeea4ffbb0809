"""What a follower behind a thin line costs its leader, and how often each entry is sent to it.

    python -m bench.faults.thin_line [--megabytes 60] [--line 0.7]      (`make bench-thin-line`)

Three nodes on this computer. What goes to the third one passes a line that carries so many megabytes a second.
Clients write much at once; then the follower catches up, at the speed of the line.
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
#: What the line takes at a time, and keeps of a connection; the rest waits at the sender.
PIECE_BYTES = 16 << 10


class Line:
    """Passes on what comes to a port, at most so much in a second for all connections; answers are not slowed."""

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


class NodesOnALine(Nodes):
    """All but the last one know that one by the near end of the line."""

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
    """So many messages, through the first two nodes."""
    body = {"queue": "thin", "payload": "x" * VALUE_BYTES}

    async def some(session: ClientSession, first: int) -> None:
        for number in range(first, count, CLIENTS):
            async with session.post(f"http://{HOST}:{PORT + number % 2}/queue/push", json=body) as answer:
                answer.raise_for_status()

    async with ClientSession() as session:
        await asyncio.gather(*(some(session, first) for first in range(CLIENTS)))


def places(nodes: Nodes) -> list[tuple[str, int]]:
    """Of each node, its role and up to where it knows the log to be committed."""
    found = []
    for address in nodes.addresses:
        told = ask_status(*address)
        group = None if isinstance(told, str) else told.groups["queue"]
        found.append(("", 0) if group is None else (group.role, group.commit_index))
    return found


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--megabytes", type=int, default=60, help="What is written at once.")
    parser.add_argument("--line", type=float, default=0.7, help="What the line carries, megabytes a second.")
    options = parser.parse_args()
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="mufakat-thin-line-")))
        nodes = NodesOnALine(home, [(HOST, PORT + number) for number in range(3)], MUFAKAT_GROUPS="queue")
        stack.callback(nodes.stop_all)
        line = Line(LINE_PORT + PEER_PORT_OFFSET, PORT + 2 + PEER_PORT_OFFSET, options.line * 1e6)
        # The third comes last, so that it does not lead.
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
            print(f"\r{carried_mb:6.1f} MB over the line, {missing} entries to go ", end="", flush=True)
            if not missing:
                break
            time.sleep(0.5)
        else:
            print("\nThe follower did not catch up.")
            return 1
        seconds = time.monotonic() - began
    print(f"\r{options.megabytes} MB were written in {written_s:.1f} s. The line carries {options.line} MB a second.")
    times = carried_mb / options.megabytes
    print(f"The follower had them after {seconds:.0f} s. {carried_mb:.1f} MB went to it, {times:.2f} times as much.")
    print(f"The leader took {before_mb:.0f} MB, then {most_mb:.0f} MB at most; the other follower {other_mb:.0f} MB.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
