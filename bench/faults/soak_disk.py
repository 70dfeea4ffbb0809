"""Checks that no acknowledged write is lost when the disk of a node fills up under load.

    python -m bench.faults.soak_disk [--seconds N]            (`make soak-disk`; needs root, to mount)

Three nodes with all groups each use a 64 MiB tmpfs. Writers put numbered values of up to 1 kB and increment
counters, and switch nodes after an error. The disk of the cache leader is filled completely and then freed. The
same happens to the disk of a follower. At the end:
- Every key must have the last acknowledged value or a value that was sent later.
- Every counter must lie between the acknowledged and the sent number of increments.
- The state hashes of all nodes must be equal.
- The log alone must never have filled a disk.
"""

import argparse
import asyncio
import contextlib
import errno
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import aiohttp

from mufakat_server.common.runtime import run

SECONDS = 180.0
DISK_BYTES = 64 << 20
PORT_OFFSET = 900
PORTS = tuple(8001 + PORT_OFFSET + number for number in range(3))
NODES = ("node1", "node2", "node3")
GROUPS = ("lock", "queue", "cache")
#: The small disks need small segments and frequent snapshots.
SETTINGS = {
    "MUFAKAT_SNAPSHOT_ENTRIES": "5000",
    "MUFAKAT_SNAPSHOT_BYTES": str(4 << 20),
    "MUFAKAT_WAL_SEGMENT_BYTES": str(1 << 20),
}
WRITERS = 16
KEYS_PER_WRITER = 50
VALUE_BYTES = 1_000
REQUEST_SECONDS_MAX = 5.0
#: Time limit for the nodes to converge at the end.
SETTLE_SECONDS_MAX = 30.0
#: Time that a node gets to notice that its disk was freed. "Disk full" reports are ignored during this time.
NOTICE_SECONDS_MAX = 2.0


@dataclass
class Account:
    """The responses that the writers received, and the observed disk state of the nodes."""

    acknowledged: int = 0
    #: Requests that failed or have an unknown outcome, by reason.
    refused: Counter[str] = field(default_factory=Counter)
    #: key -> [number of the last acknowledged value, number of the last sent value]
    values: dict[str, list[int]] = field(default_factory=dict)
    #: counter -> [acknowledged increments, sent increments]
    counters: dict[str, list[int]] = field(default_factory=dict)
    #: Longest time without an acknowledgement, in seconds.
    longest_pause: float = 0.0
    acknowledged_at: float = field(default_factory=time.monotonic)
    #: Peak disk usage of a node, excluding the ballast file.
    used_bytes_max: int = 0
    #: Number of "disk full" reports while the disk was filled on purpose, and at other times.
    full_on_purpose: int = 0
    full_by_itself: int = 0

    def acknowledge(self) -> None:
        now = time.monotonic()
        self.longest_pause = max(self.longest_pause, now - self.acknowledged_at)
        self.acknowledged_at = now
        self.acknowledged += 1


class Disks:
    """One tmpfs per node, mounted at the data folders that `mufakat up` will use."""

    def __init__(self, home: Path) -> None:
        self.folders = {node: home / "combined" / node / "data" for node in NODES}
        self._mounted: list[Path] = []
        #: The node whose disk is full on purpose.
        self.filled = ""
        #: The `time.monotonic` at which a disk was last freed.
        self.freed_s = 0.0

    def mount(self) -> None:
        """Raises OSError if mounting is not permitted."""
        for folder in self.folders.values():
            folder.mkdir(parents=True)
            command = ["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES},mode=0700", "tmpfs", str(folder)]
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            if done.returncode:
                raise OSError(errno.EPERM, done.stderr.strip() or "mount failed")
            self._mounted.append(folder)

    def unmount(self) -> None:
        for folder in self._mounted:
            subprocess.run(["umount", "--lazy", str(folder)], check=False)

    def fill(self, node: str) -> None:
        """Fills the disk completely. The caller repeats this, because the node frees some space by itself."""
        self.filled = node
        # Unbuffered, because a buffer would retry the failed write on close and raise again.
        with contextlib.suppress(OSError), open(self.folders[node] / "ballast", "ab", buffering=0) as file:
            while True:
                file.write(bytes(64 << 10))

    def free(self) -> None:
        (self.folders[self.filled] / "ballast").unlink()
        self.filled = ""
        self.freed_s = time.monotonic()

    def used_bytes(self, node: str) -> int:
        """Returns the node's disk usage, excluding the ballast file."""
        stat = os.statvfs(self.folders[node])
        ballast = self.folders[node] / "ballast"
        return (stat.f_blocks - stat.f_bfree) * stat.f_frsize - (ballast.stat().st_size if ballast.exists() else 0)


class Client:
    """An HTTP client that switches to the next node after an error."""

    def __init__(self, session: aiohttp.ClientSession, account: Account) -> None:
        self._session = session
        self.account = account

    async def ask(self, node: int, path: str, body: Any = None) -> tuple[int, dict[str, Any]]:
        """Sends one request. Returns the status (0 if there was no response) and the body."""
        url = f"http://127.0.0.1:{PORTS[node % len(PORTS)]}{path}"
        try:
            method = "GET" if body is None else "POST"
            async with self._session.request(method, url, json=body) as response:
                return response.status, await response.json()
        except (aiohttp.ClientError, TimeoutError, OSError):
            return 0, {"reason": "no answer"}

    async def until_acknowledged(self, node: int, path: str, body: Any, on_sent) -> int:
        """Retries the request until a node acknowledges it. Returns the number of that node."""
        while True:
            on_sent()
            status, answer = await self.ask(node, path, body)
            if status == 200 and answer.get("ok"):
                self.account.acknowledge()
                return node
            self.account.refused[answer.get("reason", str(status))] += 1
            node += 1
            await asyncio.sleep(0.02)


async def write(client: Client, number: int) -> None:
    """Runs one writer, which has its own keys and its own counter."""
    chance, account, node = random.Random(number), client.account, number
    counter = f"counter-{number}"
    counts = account.counters[counter] = [0, 0]
    for sequence in range(1, 1 << 60):
        key = f"key-{number}-{chance.randrange(KEYS_PER_WRITER)}"
        told = account.values.setdefault(key, [0, 0])
        value = {"number": sequence, "padding": "x" * chance.randrange(VALUE_BYTES)}

        def sent(told: list[int] = told, sequence: int = sequence) -> None:
            told[1] = sequence

        node = await client.until_acknowledged(node, "/cache/put", {"key": key, "val": value}, sent)
        told[0] = sequence

        def counted() -> None:
            counts[1] += 1

        node = await client.until_acknowledged(node, "/cache/incr", {"key": counter, "by": 1}, counted)
        counts[0] += 1
        if sequence % 20 == 0:
            node += 1


async def watch(client: Client, disks: Disks) -> None:
    """Samples disk usage and `/readyz`, and keeps the filled disk full."""
    account = client.account
    while True:
        for number, node in enumerate(NODES):
            account.used_bytes_max = max(account.used_bytes_max, disks.used_bytes(node))
            filled = disks.filled == node
            if filled:
                disks.fill(node)
            _, answer = await client.ask(number, "/readyz")
            if "disk is full" in str(answer.get("reasons", "")):
                if filled:
                    account.full_on_purpose += 1
                elif not disks.filled and time.monotonic() - disks.freed_s > NOTICE_SECONDS_MAX:
                    account.full_by_itself += 1
        await asyncio.sleep(0.5)


async def fill_and_free(client: Client, disks: Disks, seconds: float) -> None:
    """Fills the leader's disk for a sixth of the time and frees it. Then does the same with a follower's disk."""
    await asyncio.sleep(seconds / 6)
    for role in ("leader", "follower"):
        node = await _find(client, role)
        print(f"{time.strftime('%X')}  filling the disk of {node}, {role} of the cache group", flush=True)
        disks.fill(node)
        await asyncio.sleep(seconds / 6)
        disks.free()
        print(f"{time.strftime('%X')}  freed the disk", flush=True)
        await asyncio.sleep(seconds / 6)


async def _find(client: Client, role: str) -> str:
    while True:
        for number in range(len(NODES)):
            _, answer = await client.ask(number, "/health")
            if answer.get("groups", {}).get("cache", {}).get("role_name") == role:
                return NODES[number]
        await asyncio.sleep(0.2)


async def count_lost(client: Client) -> int:
    """Returns the number of acknowledged writes that were lost."""
    lost = 0
    for key, (acknowledged, sent) in client.account.values.items():
        _, answer = await client.ask(0, "/cache/get", {"key": key})
        found = answer["val"]["number"] if answer.get("hit") else 0
        if acknowledged and not acknowledged <= found <= sent:
            lost += 1
            print(f"{key}: {found} found, {acknowledged} acknowledged, {sent} sent")
    for key, (acknowledged, sent) in client.account.counters.items():
        _, answer = await client.ask(1, "/cache/get", {"key": key})
        found = answer["val"] if answer.get("hit") else 0
        if not acknowledged <= found <= sent:
            lost += abs(acknowledged - found)
            print(f"{key}: {found} found, {acknowledged} acknowledged, {sent} sent")
    return lost


async def compare(client: Client) -> bool:
    """Prints the state hash of every group on every node. Returns True if the nodes agree."""
    equal = True
    for group in GROUPS:
        until = time.monotonic() + SETTLE_SECONDS_MAX
        while True:
            answers = [(await client.ask(number, f"/admin/hash?group={group}"))[1] for number in range(len(NODES))]
            states = [(answer.get("applied_index"), answer.get("hash")) for answer in answers]
            if len(set(states)) == 1 or time.monotonic() > until:
                break
            await asyncio.sleep(0.2)
        equal = equal and len(set(states)) == 1
        for node, (index, digest) in zip(NODES, states, strict=True):
            print(f"  {group:6} {node}  applied {index}  hash {digest}")
    return equal


async def soak(disks: Disks, seconds: float) -> int:
    account = Account()
    timeout = aiohttp.ClientTimeout(total=REQUEST_SECONDS_MAX)
    async with aiohttp.ClientSession(timeout=timeout) as session:
        client = Client(session, account)
        work = [asyncio.create_task(write(client, number)) for number in range(WRITERS)]
        work.append(asyncio.create_task(watch(client, disks)))
        filling = asyncio.create_task(fill_and_free(client, disks, seconds))
        done, _ = await asyncio.wait({*work, filling}, timeout=seconds, return_when=asyncio.FIRST_EXCEPTION)
        for task in (*work, filling):
            task.cancel()
        await asyncio.gather(*work, filling, return_exceptions=True)
        for task in done:
            task.result()
        await _settle(client)
        lost = await count_lost(client)
        equal = await compare(client)
    print(f"acknowledged writes: {account.acknowledged:,} in {seconds:.0f} s")
    print(f"retried after a rejection or an unknown outcome: {dict(account.refused)}")
    print(f"longest time without an acknowledgement: {account.longest_pause:.1f} s")
    print(f"peak disk usage of a node: {account.used_bytes_max / (1 << 20):.1f} of {DISK_BYTES >> 20} MiB")
    print(
        f"reports of a full disk: {account.full_on_purpose} while filled on purpose, "
        f"{account.full_by_itself} otherwise (must be 0)"
    )
    print(f"lost: {lost} (must be 0); states equal: {'yes' if equal else 'NO'}")
    fine = equal and not lost and account.acknowledged and account.full_on_purpose and not account.full_by_itself
    return 0 if fine else 1


async def _settle(client: Client) -> None:
    until = time.monotonic() + SETTLE_SECONDS_MAX
    while time.monotonic() < until:
        if all([(await client.ask(number, "/readyz"))[0] == 200 for number in range(len(NODES))]):
            return
        await asyncio.sleep(0.1)


def main() -> int:
    arguments = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    arguments.add_argument("--seconds", type=float, default=SECONDS)
    seconds = arguments.parse_args().seconds
    mufakat = str(Path(sys.executable).with_name("mufakat"))
    home = Path(tempfile.mkdtemp(prefix="mufakat-soak-"))
    environ = {**os.environ, **SETTINGS, "MUFAKAT_HOME": str(home)}
    disks = Disks(home)
    try:
        try:
            disks.mount()
        except OSError as error:
            print(f"No tmpfs can be mounted here ({error.strerror}). This needs root on Linux: sudo make soak-disk.")
            return 2
        up = [mufakat, "up", "--mode", "local", "--topology", "combined", "--port-offset", str(PORT_OFFSET)]
        subprocess.run(up, env=environ, check=True, stdout=subprocess.DEVNULL)
        try:
            return run(soak(disks, seconds))
        finally:
            subprocess.run([mufakat, "down"], env=environ, check=True, stdout=subprocess.DEVNULL)
    finally:
        disks.unmount()
        shutil.rmtree(home, ignore_errors=True)


if __name__ == "__main__":
    sys.exit(main())
