"""Waiting until nodes are in the wanted state, with a bound, and with a sentence for when they do not get there."""

import time
from collections.abc import Callable, Iterator, Sequence, Sized
from typing import TypeVar

from mufakat_server.services.launcher.access import SILENT, call
from mufakat_server.services.launcher.backend import STOP_GRACE_SECONDS, Backend
from mufakat_server.services.launcher.calls import Calls
from mufakat_server.services.launcher.cluster_view import ClusterView, cluster_view_of
from mufakat_server.services.launcher.errors import ClusterError
from mufakat_server.services.launcher.log_view import Line, LogView
from mufakat_server.services.launcher.printing import ProgressLine
from mufakat_server.services.launcher.probe import PROBE_TIMEOUT_SECONDS
from mufakat_server.services.launcher.topology import Node

Found = TypeVar("Found", bound=Sized)

#: How long a whole cluster may take until every node is ready.
READY_SECONDS_MAX = 90.0

#: How long one node may take until it answers at all; reading its log from the disk is part of it.
LIVE_SECONDS_MAX = 60.0

#: How long a group may take to bring a node up to date, until it votes; a large state takes long.
VOTES_SECONDS_MAX = 600.0

#: How long a group whose nodes run may have no leader before a command that needs one gives up.
ELECTION_SECONDS_MAX = 10.0

#: Pause between two looks.
POLL_SECONDS = 0.1

#: How many of its last lines are shown if a node ended.
TAIL_LINES = 8


def looks(seconds_max: float, *, pause_seconds: float = POLL_SECONDS) -> Iterator[float]:
    """For a loop that waits: again and again, after a pause, how many seconds it has waited. At least once, and no
    more once the time is over."""
    began = time.monotonic()
    while (waited := time.monotonic() - began) <= seconds_max:
        yield waited
        time.sleep(pause_seconds)


def let_end(backend: Backend, nodes: Sequence[Node]) -> Sequence[Node]:
    """Wait until none of these nodes is just ending, as after a `stop` that was interrupted: then it runs still, and
    answers nobody. Returns those that answer nobody still: they hang, or read a long log."""
    silent = nodes
    for _ in looks(STOP_GRACE_SECONDS):
        processes = backend.processes()
        silent = [node for node in nodes if processes[node.id].is_running and not _answers(backend, node)]
        if not silent:
            break
    return silent


def _answers(backend: Backend, node: Node) -> bool:
    return call(Calls(backend).address(node), "/livez", timeout_seconds=PROBE_TIMEOUT_SECONDS)[0] != SILENT


def check_running(backend: Backend, nodes: Sequence[Node]) -> None:
    """Check that the nodes' processes run. If one has ended, the error carries what it wrote last."""
    processes = backend.processes()
    ended = [node for node in nodes if not processes[node.id].is_running]
    if ended:
        view, lines = LogView([ended[0].id]), backend.log_tail(ended[0], TAIL_LINES)
        tail = "\n".join(f"  {view.render(Line.of(ended[0].id, line))}" for line in lines)
        names = ", ".join(node.id for node in ended)
        raise ClusterError(
            f"{names} ended while starting. `mufakat logs {ended[0].id}` shows why, `mufakat start "
            f"{ended[0].id}` tries again, `mufakat down` ends the others. Last lines of "
            f"{ended[0].id}:\n{tail or '  (it wrote nothing)'}"
        )


def wait_ready(
    backend: Backend, nodes: Sequence[Node], *, timeout_seconds: float = READY_SECONDS_MAX
) -> tuple[float, ClusterView]:
    """Wait until each of the nodes is ready in all groups whose member it is; returns how many seconds that took, and
    the state of the nodes then. It does not wait for nodes that were removed from all of their groups."""
    progress = ProgressLine()
    ids = {node.id for node in nodes}
    waiting: dict[str, str] = {}
    try:
        for waited in looks(timeout_seconds):
            found = cluster_view_of(backend)
            asked = [seat for seat in found.seats if seat.node.id in ids]
            waiting = {seat.node.id: _words(why) for seat in asked if not seat.is_removed and (why := seat.reasons())}
            if not waiting:
                return waited, found
            first, *others = (f"{node_id} ({why})" for node_id, why in waiting.items())
            progress.update(
                f"{len(asked) - len(waiting)} of {len(asked)} nodes ready after {waited:.0f} s; "
                f"waiting for {first}{f' and {len(others)} more' if others else ''}",
                share=1 - len(waiting) / len(asked),
            )
            check_running(backend, nodes)
    finally:
        progress.clear()
    named = ", ".join(f"{node_id} ({why})" for node_id, why in waiting.items())
    raise ClusterError(
        f"Not ready after {timeout_seconds:.0f} s: {named}. `mufakat logs {next(iter(waiting))}` may tell why; "
        "`mufakat down` ends the cluster."
    )


def _words(reasons: dict[str, str]) -> str:
    return "; ".join(f"{group}: {why}" if group else why for group, why in reasons.items())


def wait_live(backend: Backend, node: Node) -> None:
    """Wait until one node answers. It does not have to be ready, because for that it may need others that do not
    run."""
    calls = Calls(backend)
    for _ in looks(LIVE_SECONDS_MAX):
        if not isinstance(calls.told(node), str):
            return
        check_running(backend, (node,))
    raise ClusterError(
        f"{node.id} runs but has not answered within {LIVE_SECONDS_MAX:.0f} s. `mufakat logs {node.id}` may tell why."
    )


def wait_votes(backend: Backend, member: str, groups: Sequence[str]) -> float:
    """Wait until those of these groups that the member carries name it a voter: it is a learner until it has caught
    up. Returns how many seconds that took."""
    progress = ProgressLine()
    waiting = list(groups)
    try:
        for waited in looks(VOTES_SECONDS_MAX):
            seat = cluster_view_of(backend).seat(member)
            waiting = [group for group in groups if seat is None or seat.memberships.get(group, "voter") != "voter"]
            if not waiting:
                return waited
            progress.update(f"{member} is a learner of {', '.join(waiting)} after {waited:.0f} s; it is catching up")
            if seat is not None and seat.node in backend.topology.nodes:
                check_running(backend, [seat.node])
    finally:
        progress.clear()
    raise ClusterError(
        f"{member} does not vote in {', '.join(waiting)} after {VOTES_SECONDS_MAX:.0f} s. It goes on catching up: "
        "`mufakat status` shows how far it is."
    )


def look_while_electing(
    look: Callable[[ClusterView], Found],
    backend: Backend,
    group: str,
    needed: Callable[[ClusterView], int] = lambda _: 1,
) -> tuple[Found, ClusterView]:
    """What `look` finds in the roster of a group, once it finds `needed` nodes, and the roster. It looks again as
    long as so many nodes run and the group may be electing; after that it may have found fewer."""
    for _ in looks(ELECTION_SECONDS_MAX):
        now = cluster_view_of(backend, group)
        found = look(now)
        running = sum(seat.answer is not None or seat.process.is_running for seat in now.seats)
        if len(found) >= needed(now) or running < needed(now):
            break
    return found, now
