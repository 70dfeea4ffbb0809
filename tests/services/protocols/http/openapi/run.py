"""Fuzzes a node with requests generated from its OpenAPI document: `python -m
tests.services.protocols.http.openapi.run`.

schemathesis sends valid and invalid requests, both alone and in sequences that follow the document's links. It
checks these properties (`schemathesis.toml` has the details):
- The node has no internal error.
- The status, body and headers of each response match the document.
- Invalid requests are rejected, and valid requests are accepted.
- Protected operations require a token.
"""

import argparse
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.cluster.tools import free_node_port, is_ready, wait_until

HERE = Path(__file__).parent
ROOT = HERE.parents[4]
TOKEN = "a-token-of-an-operator"
#: Startup timeout. It is generous because tests may run at low priority on a busy host.
READY_SECONDS_MAX = 120


@contextmanager
def node(folder: Path) -> Iterator[int]:
    """Starts one node with all services and token authentication. Yields its client port."""
    port = free_node_port()
    settings = {"CLUSTER": f"node1=127.0.0.1:{port}", "DATA_DIR": str(folder), "AUTH_TOKENS": f"admin:{TOKEN}"}
    environ = {"PATH": os.environ["PATH"], **{f"MUFAKAT_{name}": text for name, text in settings.items()}}
    with (folder / "log").open("wb") as log:
        command = (Path(sys.executable).with_name("mufakat"), "serve")
        process = subprocess.Popen(command, env=environ, stdout=log, stderr=log)
    try:
        wait_until(lambda: is_ready(port), timeout_seconds=READY_SECONDS_MAX, what="the node is ready")
        yield port
    finally:
        process.kill()
        process.wait()


def run(port: int, *options: str) -> subprocess.CompletedProcess[str]:
    """Runs schemathesis against the node."""
    command = (Path(sys.executable).with_name("schemathesis"), "--config-file", HERE / "schemathesis.toml", "run")
    environ = {**os.environ, "MUFAKAT_TOKEN": TOKEN, "PYTHONPATH": str(ROOT)}
    address = f"http://127.0.0.1:{port}/openapi.json"
    return subprocess.run([*command, address, *options], env=environ, cwd=ROOT, stdout=subprocess.PIPE, text=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=600, help="duration of the run (600)")
    parser.add_argument("--seed", type=int, default=1, help="seed of the random number generator (1)")
    asked = parser.parse_args()
    with TemporaryDirectory() as folder, node(Path(folder)) as port:
        done = run(port, "--max-time", str(asked.seconds), "--seed", str(asked.seed))
    print(done.stdout)
    return done.returncode


if __name__ == "__main__":
    sys.exit(main())
