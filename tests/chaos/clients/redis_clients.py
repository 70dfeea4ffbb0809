"""Runs the Redis libraries of four languages with their documented Sentinel configurations.

A program gets its name and the addresses of the nodes, and the token in the variable `TOKEN`. Each worker increments
its own counter and prints the new value, such as `ok 1 731`.
"""

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path

from tests.chaos.clients.campaign import Client
from tests.chaos.clients.programs import Output, build, running
from tests.cluster.tools import Cluster
from tests.redis_clients.work import redis_ports

#: The folder of each library's program.
LIBRARIES = {
    "go-redis": "go",
    "ioredis": "node",
    "node-redis": "node",
    "Lettuce": "java",
    "Jedis": "java",
    "Redisson": "java",
    "redis-py": "python",
    "ioredis-proxy": "node",
}
#: The clients that use Sentinels. The other one takes the address of a proxy.
NAMES = tuple(name for name in LIBRARIES if not name.endswith("-proxy"))
#: The files that each program takes from the docs.
DOCUMENTED = {
    "go": ["redis.go"],
    "node": ["ioredis.js", "ioredis-proxy.js", "node-redis.js"],
    "java": [
        "MufakatJedis.java",
        "MufakatLettuce.java",
        "CloseWhenStuck.java",
        "MufakatRedisson.java",
        "Reachable.java",
    ],
    "python": ["redis_client.py"],
}


def redis_clients(
    cluster: Cluster, folder: Path, names: Sequence[str], token: str = ""
) -> AbstractContextManager[list[Client]]:
    """Runs the clients with these `NAMES`. Their files and logs are in `folder`."""
    return clients_of([*redis_ports(cluster).values()], folder, names, token)


@contextmanager
def clients_of(ports: Sequence[int], folder: Path, names: Sequence[str], token: str = "") -> Iterator[list[Client]]:
    sources = Path(__file__).with_name("redis")
    programs = {
        language: build(sources / language, folder / f"redis-{language}", DOCUMENTED[language])
        for language in {LIBRARIES[name] for name in names}
    }
    addresses = [f"127.0.0.1:{port}" for port in ports]
    # Java's optimizing compiler would take processor time from the nodes.
    environ = {"JAVA_TOOL_OPTIONS": "-XX:TieredStopAtLevel=1"} | ({"TOKEN": token} if token else {})
    with ExitStack() as stack:
        clients = []
        for name in names:
            program, log = programs[LIBRARIES[name]], folder / f"{name}.log"
            output = stack.enter_context(running(program, [name, *addresses], environ, log))
            clients.append(Client(name, output, partial(audit, output)))
        yield clients


def audit(output: Output) -> tuple[int, int]:
    """Returns the numbers of acknowledged increments that were lost, and of increments that were executed twice."""
    lost = repeated = 0
    for lines in output.workers:
        # A failed call may have been executed, also after later calls.
        previous = unknown = 0
        for line in lines:
            if not line.is_ok:
                unknown += 1
                continue
            skipped, previous = int(line.text) - previous - 1, int(line.text)
            lost += max(0, -skipped)
            repeated += max(0, skipped - unknown)
            unknown = max(0, unknown - max(0, skipped))
    return lost, repeated
