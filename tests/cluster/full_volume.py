"""Fills nine real nodes on one volume of 1 GiB through all three services, and empties them with ordinary commands.

It mounts the volume, so it must run in a mount namespace of its own (`test_full_volume.py`).
"""

import http.client
import json
import os
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from threading import Event

from mufakat_server.services.tools.launcher.home import Home
from tests.cluster.tools import COMMAND, free_port_offset, kill_nodes_of, wait_until

MIB = 1 << 20
PORTS = {"lock": 8000, "queue": 8100, "cache": 8200}
#: A service is full after this many rejections in a row, which are half a second apart.
REJECTIONS = 20


def write_of(group: str, number: int) -> tuple[str, dict]:
    return {
        "lock": ("/lock/acquire", {"key": f"k{number}", "client_id": "me", "ttl": 3_600, "value": "x" * 4_000}),
        "queue": ("/queue/push", {"queue": "jobs", "payload": "x" * 200_000}),
        "cache": ("/cache/put", {"key": f"k{number}", "val": "x" * 200_000, "tags": ["pages"]}),
    }[group]


class FullVolume:
    def __init__(self, folder: Path) -> None:
        self.folder, self.volume, self.offset = folder, folder / "volume", free_port_offset("separated")
        self.numbers, self.has_ended = count(), Event()

    def command(self, *words: str) -> None:
        environ = {**os.environ, "MUFAKAT_HOME": str(self.volume)}
        done = subprocess.run([*COMMAND, *words], env=environ, cwd=self.folder, capture_output=True, text=True)
        assert done.returncode == 0, (words, done.stdout, done.stderr)
        print(f"mufakat {' '.join(words)}: exit code 0", flush=True)

    def ask(self, group: str, path: str, body: dict) -> dict:
        connection = http.client.HTTPConnection("127.0.0.1", PORTS[group] + self.offset, timeout=60)
        try:
            connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
            return json.load(connection.getresponse())
        finally:
            connection.close()

    def fill(self, group: str) -> list[dict]:
        """Writes until the service stays full. Returns the requests that may have succeeded."""
        written, rejections = [], 0
        while rejections < REJECTIONS and not self.has_ended.is_set():
            path, body = write_of(group, next(self.numbers))
            if self.ask(group, path, body).get("reason") == "quota":
                rejections += 1
                self.has_ended.wait(0.5)
            else:
                rejections = 0
                written.append({"key": body.get("key"), "client_id": "me"})
        return written

    def show(self, when: str) -> int:
        free = shutil.disk_usage(self.volume).free // MIB
        print(f"{when}: {free} MiB free", flush=True)
        return free

    def run(self) -> None:
        self.command("up", "--mode", "local", "--port-offset", str(self.offset))
        with ThreadPoolExecutor(len(PORTS)) as pool:
            try:
                written = dict(zip(PORTS, pool.map(self.fill, PORTS), strict=True))
            finally:
                self.has_ended.set()
        assert self.show(f"full after { ({group: len(each) for group, each in written.items()}) } writes") > 0
        self.command("restart")
        self.command("backup", "full.backup")
        self.command("queue", "purge", "jobs", "--yes")
        self.command("cache", "invalidate", "pages")
        with ThreadPoolExecutor(4) as pool:
            released = pool.map(lambda body: self.ask("lock", "/lock/release", body), written["lock"])
            assert {each.get("reason") for each in released} <= {None, "not_held"}
        wait_until(lambda: shutil.disk_usage(self.volume).free > 600 * MIB, timeout_seconds=90, what="free space")
        self.show("emptied")
        for group in PORTS:
            wait_until(lambda group=group: self.ask(group, *write_of(group, 0))["ok"], what=f"a write to {group}")
        logs = [each.read_text() for each in self.volume.glob("*/*/node.log")]
        failed = [sum(log.count(text) for log in logs) for text in ("no snapshot was taken", "the disk is full")]
        print(f"all services accept writes; {len(logs)} nodes; failed snapshots and full disks: {failed}")
        assert (len(logs), failed) == (9, [0, 0])


if __name__ == "__main__":
    cluster = FullVolume(Path(sys.argv[1]))
    cluster.volume.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1g", "none", cluster.volume], check=True)
    try:
        cluster.run()
    finally:
        kill_nodes_of(Home(cluster.volume))
