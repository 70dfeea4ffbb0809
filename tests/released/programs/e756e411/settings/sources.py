"""Starts `mufakat serve` twice: with all settings as environment variables, and with all settings as flags."""

import json
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.released.programs.shell import MUFAKAT, Shell

#: The file has the format of `/etc/mufakat.env`.
SETTINGS = Path(__file__).with_suffix(".env")
SECONDS_MAX = 30


def program(shell: Shell) -> None:
    shell.run("certs --folder $folder/sources node1=127.0.0.1")
    certs = shell.folder / "sources"
    # Use a port between the ports of this cluster and those of the next cluster.
    port = int(shell.addresses[-1].rpartition(":")[2]) + 5
    text = SETTINGS.read_text("utf-8").replace("$folder", str(shell.folder)).replace("$certs", str(certs))
    text = text.replace("$port", str(port))
    settings = dict(line.split("=", 1) for line in text.splitlines() if line and not line.startswith("#"))

    shell.told("settings in the environment", serves(shell, {**shell.environ, **settings}, [], port))
    flags = []
    for name, value in settings.items():
        flags += [f"--{name.removeprefix('MUFAKAT_').lower().replace('_', '-')}", value]
    shell.told("settings as flags", serves(shell, shell.environ, flags, port))


def serves(shell: Shell, environ: Mapping[str, str], flags: Sequence[str], port: int) -> list[object]:
    """Starts and stops a node. Returns some fields of its `/status` response and its exit code."""
    trust = ssl.create_default_context(cafile=str(shell.folder / "sources" / "ca.pem"))
    authorized = {"Authorization": "Bearer a-token-to-read"}
    request = urllib.request.Request(f"https://127.0.0.1:{port}/status", headers=authorized)
    with subprocess.Popen([*MUFAKAT, "serve", *flags], env=environ, cwd=shell.folder) as node:
        try:
            until_s = time.monotonic() + SECONDS_MAX
            while True:
                try:
                    status = json.load(urllib.request.urlopen(request, context=trust))
                    break
                except urllib.error.URLError:
                    assert time.monotonic() < until_s and node.poll() is None, "the node does not answer"
                    time.sleep(0.05)
        finally:
            node.terminate()
    return [status["node"], sorted(status["groups"]), status["authentication"], node.returncode]
