"""Polls nodes until they reach a state, and raises a descriptive error if they stop making progress."""

import contextlib
import textwrap
import time
from collections.abc import Callable, Container, Iterator, Sequence, Sized
from math import inf

from mufakat_cli.reports import Reason
from mufakat_server.services.server.reading_progress import READING, REPORT_SECONDS, read_bytes_in

from ..access import NO_RESPONSE
from ..backends.backend import STOP_GRACE_SECONDS, Backend
from ..errors import AccessDenied, ClusterError
from ..logs.view import LogLine, LogView
from ..node_client import PROBE_TIMEOUT_SECONDS, SLOW_PROBE_TIMEOUT_SECONDS, Denial
from ..printing import ProgressLine
from ..topology import Node
from .local_view import LocalNode, LocalView, cluster_view_of

#: The reasons why a command still waits, by node id and group. The group "" stands for the whole node.
Reasons = dict[str, dict[str, Reason]]

#: A step of a node's startup: the code of a reason, and a number that tells repetitions of the step apart.
Step = tuple[str, int]

#: A wait for starting nodes fails after this long without progress.
STUCK_SECONDS_MAX = 90.0

#: The same for a node that copies its data. Some steps of a large copy report no progress.
COPY_STUCK_SECONDS_MAX = 600.0

#: Timeout for an election, in commands that need a leader.
ELECTION_SECONDS_MAX = 10.0

#: `start` fails if a node has needed an operator for this long. Until then, a new leader may still admit it.
BLOCKED_SECONDS_MAX = 5.0

POLL_SECONDS = 0.1
SLOW_POLL_SECONDS = 1.0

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


def wait_for_shutdown(backend: Backend, nodes: Sequence[Node], *, timeout_seconds: float | None) -> Sequence[Node]:
    """Waits for nodes that are shutting down, for example after an interrupted `stop`.

    Such a node is running but does not respond. Returns the nodes that are still in this state after
    `STOP_GRACE_SECONDS`, or a shorter `timeout_seconds`. Either they hang, or they are still reading a long Raft log.
    """
    silent = nodes
    for _ in poll(min(STOP_GRACE_SECONDS, timeout_seconds or inf)):
        processes = backend.processes()
        running = [node for node in nodes if processes[node.id].state == "running"]
        silent = [node for node in running if backend.client(node).probe("/livez")[0] == NO_RESPONSE]
        if not silent:
            break
    return silent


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


class StartupProgress:
    """Stores the best result of each node in each step of its startup.

    A changed reason alone is no progress: a node may gain and lose its leader forever, or fall further and further
    behind.
    """

    def __init__(self) -> None:
        self._best: dict[tuple[str, str, Step], int] = {}

    def advance(self, member: LocalNode, reasons: dict[str, Reason]) -> bool:
        """Records the reasons. Returns True if the node has reached a new step or the goal in one of its groups, or
        got further in a step than before."""
        has_advanced = False
        for group in ("", *member.node.groups):
            state = member.report_of(group)
            step, result = _measure(reasons.get(group, Reason("done")), state.snapshot_index if state else 0)
            if result > self._best.get((member.id, group, step), -inf):
                self._best[member.id, group, step] = result
                has_advanced = True
        return has_advanced


def _measure(reason: Reason, snapshot_index: int) -> tuple[Step, int]:
    """Returns the step, and a number that grows with its progress."""
    if reason.progress is None or reason.code == "behind":
        return (reason.code, 0), reason.progress or 0
    if reason.code == "reading":
        # Each new amount counts, because the log may still end with a higher amount from the previous process.
        return (reason.code, reason.progress), 0
    # A node may need a second snapshot, which starts at 0% again.
    return (reason.code, snapshot_index), reason.progress


def _wait(
    backend: Backend,
    look: Callable[[LocalView, float], Reasons],
    *,
    count: int,
    goal: str,
    timeout_seconds: float | None,
    stuck_seconds: float,
) -> tuple[float, LocalView]:
    """Polls until `look(view, elapsed seconds)` returns no reason to wait. Returns the seconds and the last view.

    Fails after `timeout_seconds` if given, and otherwise after `stuck_seconds` without progress of any node.
    Fails at once if it waits for a node that is frozen or partitioned, and early if one rejects the credentials.
    `count` and `goal` are for messages, as in "2 of 3 nodes ready".
    """
    progress = StartupProgress()
    began = time.monotonic()
    waited = advanced = accepted = 0.0
    with ProgressLine() as line:
        while True:
            # A long wait suggests a slow host. Its nodes need more time to respond, and each poll slows them down.
            probe_seconds = min(waited / 2, SLOW_PROBE_TIMEOUT_SECONDS, (timeout_seconds or inf) - waited)
            view = cluster_view_of(backend, timeout_seconds=max(PROBE_TIMEOUT_SECONDS, probe_seconds))
            waited = time.monotonic() - began
            if not (waiting := look(view, waited)):
                return waited, view
            members = [member for member in view.nodes if member.id in waiting]
            if faults := [f"{each.id} {each.describe_absence()}." for each in members if each.fault]:
                raise ClusterError(f"Not all nodes are {goal}. {' '.join(faults)}")
            denials = [f"{each.id} {each.status}." for each in members if isinstance(each.status, Denial)]
            # A node needs a moment to notice a changed token file or certificate.
            if not denials:
                accepted = waited
            elif waited - accepted >= BLOCKED_SECONDS_MAX:
                raise AccessDenied(f"{' '.join(denials)} If the settings have changed, run `mufakat restart`.")
            silent = [each for each in members if not each.report and each.node in backend.topology.nodes]
            if ended := [each.node for each in silent if not each.process.is_running]:
                check_running(backend, ended)
            if waited > REPORT_SECONDS:
                waiting |= {each.id: {"": why} for each in silent if (why := _reading(backend, each.node))}
            if sum(progress.advance(each, waiting.get(each.id, {})) for each in view.nodes):
                advanced = waited
            if waited >= (timeout_seconds or advanced + stuck_seconds):
                timeout = _describe_timeout(goal, waiting, waited, waited - advanced)
                raise ClusterError("\n".join([timeout, *view.describe_refusals()]))
            done = count - len(waiting)
            line.update(f"{done} of {count} nodes {goal} after {waited:.0f} s; {_summary(waiting)}", done / count)
            time.sleep(min(max(POLL_SECONDS, waited / 20), SLOW_POLL_SECONDS))


def _reading(backend: Backend, node: Node) -> Reason | None:
    """Returns the progress of a node that does not listen yet, or None if its log shows none."""
    # `docker logs` fails with some logging drivers.
    with contextlib.suppress(ClusterError, OSError):
        if read_bytes := read_bytes_in("".join(backend.log_tail(node, 1))):
            return Reason("reading", f"{READING}: {read_bytes / 2**20:.1f} MiB so far", read_bytes)
    return None


def _summary(waiting: Reasons) -> str:
    """Names one reason. It prefers one that shows progress."""
    reasons = [(node_id, group, why) for node_id, groups in waiting.items() for group, why in groups.items()]
    node_id, group, why = max(reasons, key=lambda each: each[2].progress is not None)
    others = f" and {len(waiting) - 1} more" if len(waiting) > 1 else ""
    return f"waiting for {node_id} ({textwrap.shorten(_words({group: why}), REASON_LENGTH_MAX)}){others}"


def _describe_timeout(goal: str, waiting: Reasons, waited_seconds: float, stuck_seconds: float) -> str:
    named = ", ".join(f"{node_id} ({_words(reasons)})" for node_id, reasons in waiting.items())
    return (
        f"Not {goal} after {waited_seconds:.0f} s: {named}. The last progress was {stuck_seconds:.0f} s ago. "
        f"The nodes keep running. `mufakat logs {next(iter(waiting))}` may show why they are late; "
        "`mufakat down` stops the cluster."
    )


def wait_ready(
    backend: Backend,
    nodes: Sequence[Node],
    *,
    timeout_seconds: float | None = None,
    stuck_seconds: float = STUCK_SECONDS_MAX,
) -> tuple[float, LocalView]:
    """Waits until each node is ready in all groups of which it is a member. Ignores removed nodes.

    Returns the elapsed seconds and the final view of the cluster. Fails early if a node can never become ready,
    because its data is damaged or was written by a newer release.
    """
    ids = {node.id for node in nodes}

    def look(view: LocalView, waited: float) -> Reasons:
        return _unready(view, ids, lambda member: {} if member.is_removed else member.reasons(), waited)

    return _wait(
        backend, look, count=len(ids), goal="ready", timeout_seconds=timeout_seconds, stuck_seconds=stuck_seconds
    )


def wait_started(backend: Backend, nodes: Sequence[Node], *, timeout_seconds: float | None) -> None:
    """Like `wait_ready`, but a removed node is not ready. Also fails early if only an operator can help a node."""
    ids = {node.id for node in nodes}
    unblocked_at = 0.0

    def look(view: LocalView, waited: float) -> Reasons:
        nonlocal unblocked_at
        waiting = _unready(view, ids, _all_reasons, waited)
        obstacles = [text for each in view.nodes if (text := _obstacle(view, each, waiting.get(each.id, {})))]
        if not obstacles:
            unblocked_at = waited
        elif waited - unblocked_at >= BLOCKED_SECONDS_MAX:
            advice = (
                "The nodes keep running. If you expect this, as in a script, use `mufakat start --allow-unready`."
            )
            raise ClusterError("\n".join([*obstacles, advice]))
        return waiting

    _wait(
        backend, look, count=len(ids), goal="ready", timeout_seconds=timeout_seconds, stuck_seconds=STUCK_SECONDS_MAX
    )


def _all_reasons(member: LocalNode) -> dict[str, Reason]:
    return member.reasons() or (member.report.reasons if member.report else {})


def _obstacle(view: LocalView, member: LocalNode, reasons: dict[str, Reason]) -> str:
    """Returns why the node needs an operator, or "" if it may become ready by itself."""
    groups = [group for group in reasons if group]
    if advice := [reasons[group] for group in groups if (state := member.report_of(group)) and state.needs_operator]:
        return f"{member.id} is not ready: {advice[0].text}."
    if lost := [group for group in groups if not view.has_majority(group)]:
        return f"{member.id} cannot become ready without a majority. {' '.join(view.absences(*lost))}"
    return ""


def _unready(
    view: LocalView, ids: Container[str], reasons_of: Callable[[LocalNode], dict[str, Reason]], waited: float
) -> Reasons:
    """Returns why these nodes are not ready. Raises ClusterError if one of them cannot use its data."""
    asked = [member for member in view.nodes if member.id in ids]
    waiting = {each.id: why for each in asked if (why := reasons_of(each))}
    # A node's release may be too old to read its data. Wait for all nodes, to report every such node.
    if all(each.report for each in asked) and (too_old := view.too_old(waiting)):
        raise ClusterError(too_old)
    reports = {each.id: each.report for each in asked if each.report}
    damaged = {id: each.refused for id, each in reports.items() if each.refused and not each.too_new}
    # Before reporting damage, give the healthy nodes time to become ready, because a repair needs them.
    if damaged.keys() & waiting and (waiting.keys() <= damaged.keys() or waited > ELECTION_SECONDS_MAX):
        raise ClusterError(_describe_damage(damaged))
    return waiting


def _describe_damage(damaged: dict[str, dict[str, str]]) -> str:
    lines = [f"  {node}, {group}: {why}" for node, groups in damaged.items() for group, why in groups.items()]
    advice = "The nodes keep running. `mufakat doctor` says how to repair them."
    return "\n".join(("Data is damaged:", *lines, advice))


def _words(reasons: dict[str, Reason]) -> str:
    return "; ".join(f"{group}: {why.text}" if group else why.text for group, why in reasons.items())


def wait_live(backend: Backend, nodes: Sequence[Node], *, timeout_seconds: float | None) -> None:
    """Waits until the nodes respond. Does not wait for readiness, which may depend on stopped nodes."""
    ids = {node.id for node in nodes}

    def look(view: LocalView, waited: float) -> Reasons:
        silent = [each for each in view.nodes if each.id in ids and not each.report]
        for each in silent:
            if not each.fault:
                # Unlike the view, this call raises Conflict if another node responds on the port.
                backend.client(each.node).fetch_status()
        return {each.id: each.reasons() for each in silent}

    _wait(backend, look, count=len(ids), goal="up", timeout_seconds=timeout_seconds, stuck_seconds=STUCK_SECONDS_MAX)


def wait_votes(backend: Backend, node_id: str, groups: Sequence[str], *, timeout_seconds: float | None) -> float:
    """Waits until the member is a voter in each of `groups` that it hosts. Returns the elapsed seconds."""

    def look(view: LocalView, waited: float) -> Reasons:
        member = view.find(node_id)
        if member is None:
            return {node_id: {"": Reason("no_member", "is not a member")}}
        no_voter = Reason("no_voter", "not a voter yet")
        learning = {name: no_voter for name in groups if member.memberships.get(name, "voter") != "voter"}
        return {node_id: learning | member.reasons()} if learning else {}

    return _wait(
        backend, look, count=1, goal="voting", timeout_seconds=timeout_seconds, stuck_seconds=COPY_STUCK_SECONDS_MAX
    )[0]


def find_during_election[Found: Sized](
    look: Callable[[LocalView], Found],
    backend: Backend,
    group: str,
    needed: Callable[[LocalView], int] = lambda _: 1,
) -> tuple[Found, LocalView]:
    """Polls a group until `look` finds enough nodes, such as a leader. Returns these nodes and the last cluster view.

    `needed` says how many are enough. Gives up if too few nodes are running, if frozen or partitioned nodes prevent
    an election, or after `ELECTION_SECONDS_MAX`.
    """
    for _ in poll(ELECTION_SECONDS_MAX):
        view = cluster_view_of(backend, group)
        found = look(view)
        running = sum(member.report is not None or member.process.is_running for member in view.nodes)
        is_blocked = any(member.fault for member in view.nodes) and not view.has_majority(group)
        if len(found) >= needed(view) or running < needed(view) or is_blocked:
            break
    return found, view
