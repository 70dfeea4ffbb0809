"""Checks that a stopping node responds to all waiting requests. Any response is acceptable. A broken connection is
not, because it leaves the client with an unknown outcome."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from tests.simulation.clients.client import Client, NotDone, Unknown

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: Longer than the rest of the run.
WAIT_S = 30.0
#: Time after which all requests have reached their nodes and are waiting.
BEGUN_S = 0.1
QUEUE, KEY = "last", "last wait"
#: A blocking request (path and body) for each group.
WAITS: dict[str, tuple[str, dict[str, Any]]] = {
    "lock": ("/lock/acquire", {"key": KEY, "ttl": 2 * WAIT_S, "wait": WAIT_S}),
    "queue": ("/queue/deq", {"queue": QUEUE, "wait": WAIT_S}),
    "cache": ("/cache/get", {"key": KEY, "lease_ttl": 2 * WAIT_S, "wait": WAIT_S}),
}


class LastWait(Client):
    def __init__(self, run: Run, group: str, node: str) -> None:
        super().__init__(run, f"{group} waits at {node}")
        self.group, self.node = group, node
        #: Becomes False if the request ends without a response.
        self.is_fine = True

    async def wait(self) -> None:
        path, body = WAITS[self.group]
        try:
            await self.post_within(WAIT_S, path, body | ({"client_id": self.node} if self.group == "lock" else {}))
            self.world.count(f"a wait for {self.group} was answered")
        except NotDone:
            # The node has no file descriptor left for this client.
            pass
        except Unknown, TimeoutError:
            self.is_fine = False


def begin_waits(run: Run) -> list[LastWait]:
    """Starts a waiting request per group at each node. The first request takes the lock or the fill lease, and
    blocks the rest."""
    waits = [LastWait(run, group, node) for group in WAITS if group in run.plan.groups for node in run.world.nodes]
    for each in waits:
        each.process.start(each.wait(), each.name)
    return waits


def check_waits(run: Run, waits: list[LastWait]) -> None:
    """Fails the run if a request received no response. Call it after all nodes have stopped."""
    for each in waits:
        if not each.is_fine:
            run.fail(f"{each.name}, and was not answered when that stopped")
