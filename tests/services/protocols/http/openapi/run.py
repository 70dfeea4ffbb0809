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
from contextlib import AbstractContextManager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.cluster.tools import single_node

HERE = Path(__file__).parent
ROOT = HERE.parents[4]
TOKEN = "a-token-of-an-operator"


def node(folder: Path) -> AbstractContextManager[int]:
    """Runs one node with token authentication."""
    return single_node(folder, auth_tokens=f"admin:{TOKEN}")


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
