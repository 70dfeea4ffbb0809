"""Takes a backlog that is much larger than the nodes' memory through a kill, a wiped disk, a restore and a drain."""

import asyncio
import re
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench.backlog import rates
from bench.backlog.clusters import is_backlog_empty, leader, queue_nodes, restart, start, temporary_home
from bench.backlog.figures import Figures, listed, say
from bench.backlog.probes import MIB, memory_peaks
from bench.backlog.traffic import BACKLOG, PAYLOAD_BYTES, Received, Traffic, drain, fill, trickle
from bench.nodes import MUFAKAT, Nodes
from bench.operating import STEP_SECONDS_MAX, ask, disk_bytes, replace, wait_idle
from bench.scenarios import Case
from bench.systems import QUEUE_CYCLE
from mufakat_server.common.system.runtime import run

BACKLOG_MIB = 5 * 1_024
MEMORY_MIB_MAX = 600
RATIO_MIN = 0.8
#: An empty node keeps its log since the last snapshot, the log for lagging followers, and two snapshots.
DRAINED_MIB_MAX = 256
#: The free space must be this multiple of the backlog: three nodes, the backup, and a reserve.
_SPACE_FACTOR = 5
_SPACE_SECONDS_MAX = 60
_WRITER_PER_SECOND = 100


def measure(figures: Figures, mib: int | None) -> None:
    size = (mib or BACKLOG_MIB) * MIB
    with temporary_home() as folder:
        if shutil.disk_usage(folder).free < _SPACE_FACTOR * size:
            raise OSError(f"{folder.parent} needs {_SPACE_FACTOR * size // MIB:,} MiB of free space. Set TMPDIR.")
        backup = folder / "queue.backup"
        with queue_nodes() as nodes:
            sent = size // PAYLOAD_BYTES
            with _step(figures, nodes, "fill"):
                _fill(figures, nodes, sent)
            with _step(figures, nodes, "other traffic"):
                _compare_rates(figures, nodes)
            with _step(figures, nodes, "kill and restart"):
                figures.note("restart after SIGKILL of all nodes", f"{restart(nodes):.1f} s")
            with _step(figures, nodes, "wiped follower"):
                sent += run(_replace_follower(figures, nodes, sent)).sent
            with _step(figures, nodes, "backup"):
                _back_up(figures, nodes, backup)
        with queue_nodes() as nodes:
            _restore(figures, nodes, backup)
            backup.unlink()
            with _step(figures, nodes, "start and drain"):
                _drain(figures, nodes, sent)
                _wait_space(figures, nodes)


@contextmanager
def _step(figures: Figures, nodes: Nodes, name: str) -> Iterator[None]:
    say(f"Step: {name}.")
    with memory_peaks(lambda: nodes.processes) as peaks:
        yield
    figures.at_most(f"peak memory of each node (RssAnon): {name}", peaks, MEMORY_MIB_MAX, "MiB")


def _fill(figures: Figures, nodes: Nodes, messages: int) -> None:
    start(nodes)
    address, limit = nodes.addresses[0], 2 * messages * PAYLOAD_BYTES + 1_024 * MIB
    has_disk_limit = "disk_bytes_max" in ask(address, "/admin/limits")["groups"]["queue"]
    name = "disk_bytes_max" if has_disk_limit else "bytes_max"
    ask(address, "/admin/limits", {"group": "queue", "limits": {name: limit}})
    if not has_disk_limit:
        ask(address, "/queue/config", {"queue": BACKLOG, "max_bytes": limit})
    say(f"Raised {name} to {limit // MIB:,} MiB.")
    began = time.monotonic()
    traffic = run(fill(nodes.addresses, messages, clients=6, batch=50))
    figures.note("fill", f"{messages:,} messages in {time.monotonic() - began:.1f} s")
    figures.note("fill: slowest send, with its retries", listed([traffic.slowest_send_s], "s"))
    figures.note("fill: rejected or failed requests, all retried", traffic.shown_failures())
    wait_idle(nodes)


def _compare_rates(figures: Figures, nodes: Nodes) -> None:
    with queue_nodes() as empty:
        start(empty)
        for size in (100, PAYLOAD_BYTES):
            case, clusters = Case(work=QUEUE_CYCLE, value_bytes=size), (nodes.addresses, empty.addresses)
            rates.compare(figures, "ratio to a cluster without a backlog", clusters, case, rounds=6, wanted=RATIO_MIN)


async def _replace_follower(figures: Figures, nodes: Nodes, sent: int) -> Traffic:
    leading = leader(nodes)
    follower = (leading + 1) % len(nodes.ids)
    copying = asyncio.ensure_future(asyncio.to_thread(replace, nodes, follower))
    writer = await trickle(nodes.addresses[leading], sent, _WRITER_PER_SECOND, copying)
    figures.note("copy to the wiped follower", f"{await copying:.1f} s")
    figures.note(f"writer during the copy, up to {_WRITER_PER_SECOND} messages/s", f"{writer.sent:,} messages")
    figures.note("writer: longest pause", listed([writer.slowest_send_s], "s"))
    figures.note("writer: rejected or failed requests, all retried", writer.shown_failures())
    return writer


def _back_up(figures: Figures, nodes: Nodes, backup: Path) -> None:
    began, address = time.monotonic(), "{}:{}".format(*nodes.addresses[leader(nodes)])
    peaks, _ = _run_commands([("backup", "--group", "queue", "--node", address, str(backup))])
    figures.note("`mufakat backup`", f"{backup.stat().st_size / MIB:,.0f} MiB in {time.monotonic() - began:.1f} s")
    figures.note("`mufakat backup`: peak memory", listed(peaks, "MiB"))


def _restore(figures: Figures, nodes: Nodes, backup: Path) -> None:
    say("Step: restore into a new cluster.")
    cluster = ",".join(f"{id}={host}:{port}" for id, (host, port) in zip(nodes.ids, nodes.addresses, strict=True))
    first, *others = (
        ("restore", str(backup), "--data-dir", str(nodes.home / id), "--cluster", cluster) for id in nodes.ids
    )
    began = time.monotonic()
    peaks, output = _run_commands([first])
    figures.note("`mufakat restore` of the first node", f"{time.monotonic() - began:.1f} s")
    life = re.findall(r"--life ([^`\s]+)", output)[0]
    peaks += _run_commands([(*each, "--life", life) for each in others])[0]
    figures.note("`mufakat restore`: peak memory for each node", listed(peaks, "MiB"))


def _run_commands(commands: Sequence[Sequence[str]]) -> tuple[list[float], str]:
    """Runs `mufakat` commands in parallel. Returns their memory peaks and their output."""
    with ExitStack() as stack:
        processes, output = [], ""
        for arguments in commands:
            process = subprocess.Popen([str(MUFAKAT), *arguments], stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
            processes.append(stack.enter_context(process))
            stack.callback(process.kill)
        peaks = stack.enter_context(memory_peaks(lambda: processes))
        for process in processes:
            output += process.communicate(timeout=STEP_SECONDS_MAX)[0].decode()
            if process.returncode:
                raise ChildProcessError(f"`mufakat {commands[0][0]}` exited with {process.returncode}: {output}")
    return peaks, output


def _drain(figures: Figures, nodes: Nodes, sent: int) -> None:
    start(nodes)
    figures.note("data directories before the drain", listed(_directories_mib(nodes), "MiB"))
    received, began = Received(sent), time.monotonic()
    traffic = run(drain(nodes.addresses, received, lambda: is_backlog_empty(nodes)))
    figures.note("drain", f"{time.monotonic() - began:.1f} s")
    figures.note("drain: rejected or failed requests, all retried", traffic.shown_failures())
    shown = f"{received.intact:,} intact, {received.missing:,} missing, {received.damaged:,} damaged"
    figures.check("payloads", shown, f"{sent:,} intact", is_reached=not (received.missing or received.damaged))
    figures.note("duplicates, which retried requests may cause", f"{received.duplicates:,}")


def _wait_space(figures: Figures, nodes: Nodes) -> None:
    """Sends no request, because the space must return without traffic."""
    began = time.monotonic()
    wait_idle(nodes)
    while max(_directories_mib(nodes)) > DRAINED_MIB_MAX and time.monotonic() < began + _SPACE_SECONDS_MAX:
        time.sleep(1)
    what = f"data directories {time.monotonic() - began:.0f} s after the drain"
    figures.at_most(what, _directories_mib(nodes), DRAINED_MIB_MAX, "MiB")


def _directories_mib(nodes: Nodes) -> list[float]:
    return [disk_bytes(nodes.home / id) / MIB for id in nodes.ids]
