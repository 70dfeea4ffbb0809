"""Injects faults into a cluster while client programs run, and measures what each program notices."""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from tests.chaos.clients.programs import Output
from tests.cluster.tools import NODES, Cluster, frozen, kill_process_of, wait_until

#: The longest pause that the docs allow.
PAUSE_SECONDS_MAX = 3.0
#: A node stays down until all workers have an answer again, within these bounds. The minimum exposes a client that
#: returns to the failed node.
DOWN_SECONDS_MIN, DOWN_SECONDS_MAX = 4.0, 15.0
#: Time between two separate failures, in which clients find the returned node. A rolling restart does not wait.
CALM_SECONDS = 2.0
#: Time limit for the first answers. Several Java programs may start at once.
BEGIN_SECONDS_MAX = 90.0


@dataclass(frozen=True, slots=True)
class Client:
    """A running program. `audit` returns how many of its acknowledged writes were lost, and how many of its writes
    were executed twice, since the program began."""

    name: str
    output: Output
    audit: Callable[[], tuple[int, int]]


@dataclass(frozen=True, slots=True)
class Result:
    """The effects of one kind of fault on one client."""

    client: str
    fault: str
    pause_s: float
    errors: list[str]
    lost: int
    repeated: int

    @property
    def is_good(self) -> bool:
        """A client cannot know whether a node ran a command before it crashed or froze, so it may repeat it then."""
        may_repeat = self.fault in ("killed", "frozen")
        return self.pause_s <= PAUSE_SECONDS_MAX and not self.lost and (may_repeat or not self.repeated)


Wait = Callable[[], None]


def kill(cluster: Cluster, node: str, stay_down: Wait) -> None:
    kill_process_of(cluster, node)
    stay_down()
    cluster.start(node)


def freeze(cluster: Cluster, node: str, stay_down: Wait) -> None:
    with frozen(cluster, node):
        stay_down()


def stop(cluster: Cluster, node: str, stay_down: Wait) -> None:
    was_killed = cluster.backend.stop(cluster.backend.topology.node(node))
    assert not was_killed, f"{node} did not stop"
    stay_down()
    cluster.start(node)


def restart(cluster: Cluster, node: str, stay_down: Wait) -> None:
    stop(cluster, node, lambda: None)


FAULTS = {"killed": kill, "frozen": freeze, "stopped": stop, "rolling restart": restart}


def wait_for_answers(clients: Sequence[Client], seconds_max: float) -> None:
    since_s = time.monotonic()
    for client in clients:
        wait_until(
            lambda client=client: client.output.has_answers(since_s),
            timeout_seconds=seconds_max,
            what=f"answers for {client.name}; its last errors: {client.output.errors(0)[-3:]}",
        )


def measure(
    cluster: Cluster, clients: Sequence[Client], fault: str, nodes: Sequence[str] = NODES
) -> Iterator[Result]:
    """Applies the fault to each of the nodes in turn. So it hits a client wherever that client is connected."""

    def stay_down() -> None:
        # This is the duration of the fault, not a wait for a state.
        time.sleep(DOWN_SECONDS_MIN)
        # A client without answers gets a long pause in its result.
        with suppress(AssertionError):
            wait_for_answers(clients, DOWN_SECONDS_MAX - DOWN_SECONDS_MIN)

    wait_for_answers(clients, BEGIN_SECONDS_MAX)
    before = [client.audit() for client in clients]
    since_s = time.monotonic()
    for node in nodes:
        if FAULTS[fault] is not restart:
            time.sleep(CALM_SECONDS)
        FAULTS[fault](cluster, node, stay_down)
    wait_for_answers(clients, BEGIN_SECONDS_MAX)
    until_s = time.monotonic()
    for client, (lost_before, repeated_before) in zip(clients, before, strict=True):
        lost, repeated = client.audit()
        pause_s, errors = client.output.longest_pause_s(since_s, until_s), client.output.errors(since_s)
        yield Result(client.name, fault, pause_s, errors, lost - lost_before, repeated - repeated_before)
