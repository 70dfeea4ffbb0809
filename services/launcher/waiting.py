"""Polls nodes until they reach a state, and raises a descriptive error on timeout."""

import textwrap
import time
from collections.abc import Callable, Iterator, Sequence, Sized
from typing import TypeVar

from mufakat_server.services.launcher.access import NO_RESPONSE, call
from mufakat_server.services.launcher.backend import STOP_GRACE_SECONDS, Backend
from mufakat_server.services.launcher.calls import Calls
from mufakat_server.services.launcher.cluster_view import ClusterView, cluster_view_of
from mufakat_server.services.launcher.errors import ClusterError
from mufakat_server.services.launcher.log_view import LogLine, LogView
from mufakat_server.services.launcher.printing import ProgressLine
from mufakat_server.services.launcher.probe import PROBE_TIMEOUT_SECONDS
from mufakat_server.services.launcher.topology import Node

Found = TypeVar("Found", bound=Sized)

#: Maximum wait for all nodes of a cluster to become ready.
READY_SECONDS_MAX = 90.0

#: Maximum wait for a started node to respond. Includes the time to read its log from disk.
LIVE_SECONDS_MAX = 60.0

#: Maximum wait for a learner to become a voter. It is long, because the learner may need a large snapshot.
VOTES_SECONDS_MAX = 600.0

#: Timeout for an election, in commands that need a leader.
ELECTION_SECONDS_MAX = 10.0

POLL_SECONDS = 0.1

#: The progress line shortens the reason why a node is not ready to this length. Errors show the whole reason.
REASON_LENGTH_MAX = 80

#: Number of log lines that are shown when a node exits unexpectedly.
TAIL_LINES = 8


def poll(seconds_max: float, *, pause_seconds: float = POLL_SECONDS) -> Iterator[float]:
    """Drives a polling loop: yields the elapsed seconds and sleeps, until `seconds_max` has passed."""
    began = time.monotonic()
    while (waited := time.monotonic() - began) <= seconds_max:
        yield waited
        time.sleep(pause_seconds)


def wait_for_shutdown(backend: Backend, nodes: Sequence[Node]) -> Sequence[Node]:
    """Waits for nodes that are shutting down, for example after an interrupted `stop`.

    Such a node is running but does not respond. Returns the nodes that are still in this state after
    `STOP_GRACE_SECONDS`. Either they hang, or they are starting and still reading a long Raft log.
    """
    silent = nodes
    for _ in poll(STOP_GRACE_SECONDS):
        processes = backend.processes()
        silent = [node for node in nodes if processes[node.id].is_running and not _answers(backend, node)]
        if not silent:
            break
    return silent


def _answers(backend: Backend, node: Node) -> bool:
    return call(Calls(backend).address(node), "/livez", timeout_seconds=PROBE_TIMEOUT_SECONDS)[0] != NO_RESPONSE


def check_running(backend: Backend, nodes: Sequence[Node]) -> None:
    """Raises ClusterError, with the end of the node's log, if one of the nodes has exited."""
    processes = backend.processes()
    ended = [node for node in nodes if not processes[node.id].is_running]
    if ended:
        view, lines = LogView([ended[0].id]), backend.log_tail(ended[0], TAIL_LINES)
        tail = "\n".join(f"  {view.render(LogLine.of(ended[0].id, line))}" for line in lines)
        names = ", ".join(node.id for node in ended)
        raise ClusterError(
            f"{names} exited during startup. `mufakat logs {ended[0].id}` shows why, `mufakat start {ended[0].id}` "
            "tries again, and `mufakat down` stops the other nodes. Last lines of "
            f"{ended[0].id}:\n{tail or '  (it wrote nothing)'}"
        )


def wait_ready(
    backend: Backend, nodes: Sequence[Node], *, timeout_seconds: float = READY_SECONDS_MAX
) -> tuple[float, ClusterView]:
    """Waits until each node is ready in all groups of which it is a member. Ignores removed nodes.

    Returns the elapsed seconds and the final view of the cluster. Fails early if a node can never become ready,
    because its data is damaged or was written by a newer release.
    """
    progress = ProgressLine()
    ids = {node.id for node in nodes}
    waiting: dict[str, str] = {}
    try:
        for waited in poll(timeout_seconds):
            found = cluster_view_of(backend)
            asked = [member for member in found.nodes if member.node.id in ids]
            waiting = {each.node.id: _words(why) for each in asked if not each.is_removed and (why := each.reasons())}
            if not waiting:
                return waited, found
            # A node's release may be too old to read its data. Wait for all nodes, to report every such node.
            if all(each.report for each in asked) and (too_old := found.too_old(waiting)):
                raise ClusterError(too_old)
            reports = {each.node.id: each.report for each in asked if each.report}
            damaged = {id: each.refused for id, each in reports.items() if each.refused and not each.needed_releases}
            # Before reporting damage, give the healthy nodes time to become ready, because a repair needs them.
            if damaged.keys() & waiting and (waiting.keys() <= damaged.keys() or waited > ELECTION_SECONDS_MAX):
                raise ClusterError(_describe_damage(damaged))
            first, *others = (f"{id} ({textwrap.shorten(why, REASON_LENGTH_MAX)})" for id, why in waiting.items())
            progress.update(
                f"{len(asked) - len(waiting)} of {len(asked)} nodes ready after {waited:.0f} s; "
                f"waiting for {first}{f' and {len(others)} more' if others else ''}",
                fraction=1 - len(waiting) / len(asked),
            )
            check_running(backend, nodes)
    finally:
        progress.clear()
    named = ", ".join(f"{node_id} ({why})" for node_id, why in waiting.items())
    raise ClusterError(
        f"Not ready after {timeout_seconds:.0f} s: {named}. `mufakat logs {next(iter(waiting))}` may show why; "
        "`mufakat down` stops the cluster."
    )


def _describe_damage(damaged: dict[str, dict[str, str]]) -> str:
    lines = [f"  {node}, {group}: {why}" for node, groups in damaged.items() for group, why in groups.items()]
    advice = "The nodes keep running. `mufakat doctor` says how to repair them."
    return "\n".join(("Data is damaged:", *lines, advice))


def _words(reasons: dict[str, str]) -> str:
    return "; ".join(f"{group}: {why}" if group else why for group, why in reasons.items())


def wait_live(backend: Backend, node: Node) -> None:
    """Waits until a node responds. Does not wait for readiness, which may depend on stopped nodes."""
    calls = Calls(backend)
    for _ in poll(LIVE_SECONDS_MAX):
        if not isinstance(calls.fetch_status(node), str):
            return
        check_running(backend, (node,))
    raise ClusterError(
        f"{node.id} is running but did not respond within {LIVE_SECONDS_MAX:.0f} s. `mufakat logs {node.id}` may "
        "show why."
    )


def wait_votes(backend: Backend, node_id: str, groups: Sequence[str]) -> float:
    """Waits until the member is a voter in each of `groups` that it hosts. Returns the elapsed seconds."""
    progress = ProgressLine()
    waiting = list(groups)
    try:
        for waited in poll(VOTES_SECONDS_MAX):
            member = cluster_view_of(backend).find(node_id)
            waiting = [name for name in groups if member is None or member.memberships.get(name, "voter") != "voter"]
            if not waiting:
                return waited
            progress.update(f"{node_id} is a learner of {', '.join(waiting)} after {waited:.0f} s; it is catching up")
            if member is not None and member.node in backend.topology.nodes:
                check_running(backend, [member.node])
    finally:
        progress.clear()
    raise ClusterError(
        f"{node_id} is not yet a voter of {', '.join(waiting)} after {VOTES_SECONDS_MAX:.0f} s. It is still catching "
        "up: `mufakat status` shows its progress."
    )


def find_during_election(
    look: Callable[[ClusterView], Found],
    backend: Backend,
    group: str,
    needed: Callable[[ClusterView], int] = lambda _: 1,
) -> tuple[Found, ClusterView]:
    """Polls a group until `look` finds enough nodes, such as a leader. Returns these nodes and the last cluster view.

    `needed` says how many are enough. Gives up if too few nodes are running, or after `ELECTION_SECONDS_MAX`.
    """
    for _ in poll(ELECTION_SECONDS_MAX):
        view = cluster_view_of(backend, group)
        found = look(view)
        running = sum(member.report is not None or member.process.is_running for member in view.nodes)
        if len(found) >= needed(view) or running < needed(view):
            break
    return found, view
