"""Counts the elections of three containers with a CPU limit, while clients write at full speed.

    python -m bench.busy.containers [--cpus 0.2] [--seconds 300]      (`make bench-limited`)

The exit status is 1 after an election or a failed write.
"""

import argparse
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from tempfile import TemporaryDirectory

from bench.busy.clusters import NODES, Cluster, MufakatCluster
from bench.busy.writers import keep_writing
from bench.nodes import MUFAKAT
from bench.program import run_program
from bench.systems.mufakat import free_addresses
from mufakat_server.common.system.runtime import run

#: The first client port of the combined topology.
FIRST_PORT = 8001
#: The run is divided into this many parts, with a line of output for each.
PARTS = 5


@contextmanager
def limited_cluster(cpus: float) -> Iterator[Cluster]:
    """Runs a cluster as its own Compose project, so that no other containers or volumes are affected."""
    addresses, project = free_addresses(NODES), f"mufakat-bench-{os.getpid()}"
    options = ("--mode", "docker", "--topology", "combined", "--port-offset", str(addresses[0][1] - FIRST_PORT))
    with TemporaryDirectory(prefix="mufakat-bench-") as home:
        environ = {**os.environ, "MUFAKAT_HOME": home, "COMPOSE_PROJECT_NAME": project}
        try:
            if subprocess.run((MUFAKAT, "up", *options), env=environ, check=False).returncode:
                raise SystemExit("The containers did not start; the lines above say why.")
            listing = ("docker", "ps", "--quiet", "--filter", f"label=com.docker.compose.project={project}")
            containers = subprocess.check_output(listing, text=True).split()
            assert len(containers) == NODES, containers
            subprocess.check_output(("docker", "update", "--cpus", str(cpus), *containers))
            yield MufakatCluster(addresses)
            subprocess.run((MUFAKAT, "doctor"), env=environ, check=False)
        finally:
            subprocess.run((MUFAKAT, "down", "--wipe"), env=environ, check=False)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.busy.containers", description=__doc__.splitlines()[0])
    parser.add_argument("--cpus", type=float, default=0.2, help="processors per container [%(default)s]")
    parser.add_argument("--seconds", type=float, default=300, help="duration of the load [%(default)s]")
    options = parser.parse_args()
    elections = writes = failed = 0
    with limited_cluster(options.cpus) as cluster:
        terms = cluster.terms()
        for part in range(1, PARTS + 1):
            outcome = run(keep_writing(cluster, options.seconds / PARTS))
            outcome.elections = cluster.terms() - terms - elections
            print(f"  {part}/{PARTS}: {outcome}", flush=True)
            elections += outcome.elections
            writes += outcome.writes
            failed += outcome.tally.failures
    print(f"{options.seconds:g} s, {options.cpus} CPUs: {elections} elections, {failed} of {writes} writes failed")
    return 1 if elections or failed else 0


if __name__ == "__main__":
    run_program(main)
