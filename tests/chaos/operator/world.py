"""The environment of the random operator: a home directory, `mufakat` subprocesses and node processes.

This module acts and observes. Apart from timeouts and tracebacks, `checker.py` does the checking. Nodes are found
through /proc, never through the output of the commands under test.
"""

import contextlib
import json
import os
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from mufakat_server.services.tools.launcher.topology import TOPOLOGIES, Topology
from tests.cluster.load import Clients
from tests.cluster.tools import COMMAND, free_port_offset

TOPOLOGY = "combined"
#: The node that the operator adds to the topology.
ADDED = "node4"
COMMAND_SECONDS_MAX = 120.0
#: Pause between the writes of one client, so that the writes of a ten-minute run can be checked in seconds.
PAUSE_SECONDS = 0.1
#: Small log segments and frequent snapshots, so that a short run produces many of both.
SETTINGS = {"MUFAKAT_SNAPSHOT_ENTRIES": "400", "MUFAKAT_WAL_SEGMENT_BYTES": str(1 << 20)}


class Fault(AssertionError):
    """A rule was broken."""


@dataclass(frozen=True, slots=True)
class Command:
    arguments: tuple[str, ...]
    #: Negative if a signal ended the command.
    exit_code: int
    out: str
    err: str
    #: The signal that interrupted the command, or 0.
    cut_off: int = 0
    #: True if nothing else changed the cluster while the command ran.
    alone: bool = True

    @property
    def text(self) -> str:
        return self.out + self.err

    def __str__(self) -> str:
        by = f" (cut off by {signal.Signals(self.cut_off).name})" if self.cut_off else ""
        return f"mufakat {' '.join(self.arguments)} -> {self.exit_code}{by}"


@dataclass(slots=True)
class World:
    """The state of one run."""

    folder: Path
    seed: int
    #: Called after every command. Raises if the command's output is false.
    on_command: Callable[[World, Command], None]
    #: The mount point of a small disk for node3's data, or None if mounting failed.
    small_disk: Path | None = None
    port_offset: int = field(default_factory=lambda: free_port_offset(TOPOLOGY))
    history: list[str] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)
    commands: Counter[str] = field(default_factory=Counter)
    #: The current cluster settings, which are passed to `up`.
    settings: dict[str, str] = field(default_factory=lambda: dict(SETTINGS))
    #: Nodes whose PROCESS file was corrupted since the cluster was last healed.
    spoilt: set[str] = field(default_factory=set)
    frozen: set[int] = field(default_factory=set)
    log_offsets: dict[Path, int] = field(default_factory=dict)
    clients: Clients = field(init=False)
    topology: Topology = field(init=False)

    def __post_init__(self) -> None:
        self.topology = TOPOLOGIES[TOPOLOGY].shifted(self.port_offset)
        self.clients = Clients([node.client_port for node in self.topology.nodes], pause_seconds=PAUSE_SECONDS)

    @property
    def home(self) -> Path:
        return self.folder / "home"

    @property
    def founders(self) -> tuple[str, ...]:
        return tuple(node.id for node in self.topology.nodes)

    @property
    def up_arguments(self) -> tuple[str, ...]:
        return ("up", "--topology", TOPOLOGY, "--mode", "local", "--port-offset", str(self.port_offset))

    def node_ids(self) -> list[str]:
        """Returns the nodes of the topology and all other nodes that have a data directory."""
        return sorted({*self.founders, *(path.parent.name for path in self.home.glob(f"{TOPOLOGY}/*/data"))})

    def data_dir(self, node_id: str) -> Path:
        return self.home / TOPOLOGY / node_id / "data"

    def port(self, node_id: str) -> int:
        """Returns a node's client port. The added node has the next port after those of the topology."""
        return self.topology.nodes[0].client_port + int(node_id.removeprefix("node")) - 1

    def note(self, text: str) -> None:
        self.history.append(f"{len(self.history) + 1}. {text}")
        if os.environ.get("OPERATOR_TALKS"):
            print(f"[{time.strftime('%H:%M:%S')}] {self.history[-1]}", flush=True)

    def fault(self, what: str) -> Fault:
        history = "\n  ".join(self.history[-60:])
        return Fault(f"seed {self.seed}: {what}\nActions so far (the last 60):\n  {history}")

    def require(self, command: Command, *codes: int) -> None:
        """Raises `Fault` unless the command ended with one of the exit codes."""
        if command.exit_code not in codes:
            raise self.fault(f"rule 3: `{command}` should end with one of {codes}: {command.text}")

    def require_no_process(self, home: Path | None = None) -> None:
        if left := self.processes(home):
            raise self.fault(f"rule 2: {left} run after `down`")

    # Commands

    def mufakat(
        self,
        *arguments: str,
        environ: Mapping[str, str] | None = None,
        home: Path | None = None,
        cut_off: tuple[signal.Signals, float] | None = None,
        alone: bool = True,
    ) -> Command:
        """Runs a command and waits until it exits.

        Args:
            environ: extra environment variables.
            home: the home directory of another cluster. If it is given, the output is not checked.
            cut_off: a signal and its delay in seconds. SIGSTOP is followed by SIGCONT after the same delay.
            alone: False if a concurrent command could invalidate the output of this command.

        Raises:
            Fault: the command timed out or its output is false.
        """
        process = subprocess.Popen(
            [*COMMAND, *arguments],
            env={"PATH": "/usr/bin:/bin", "MUFAKAT_HOME": str(home or self.home), **(environ or {})},
            cwd=self.folder,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        sent = 0
        try:
            if cut_off is not None:
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(cut_off[1])
                if process.poll() is None:
                    sent = int(cut_off[0])
                    process.send_signal(sent)
                    if sent == signal.SIGSTOP:
                        time.sleep(cut_off[1])
                        process.send_signal(signal.SIGCONT)
            out, err = process.communicate(timeout=COMMAND_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            process.kill()
            out, err = process.communicate()
            raise self.fault(
                f"rule 4: `mufakat {' '.join(arguments)}` took longer than {COMMAND_SECONDS_MAX:.0f} s: {out}{err}"
            ) from None
        command = Command(arguments, process.returncode, out, err, sent, alone)
        self.commands[arguments[0]] += 1
        self.note(f"{command}{': ' + err.strip()[:300] if err else ''}")
        if home is None:
            self.on_command(self, command)
        return command

    def up(self, **options: Any) -> Command:
        return self.mufakat(*self.up_arguments, environ=self.settings, **options)

    def status(self) -> tuple[int, dict[str, Any]]:
        """Returns the exit code and output of `status --json`. These frequent calls are not added to `history`."""
        done = subprocess.run(
            [*COMMAND, "status", "--json"],
            env={"PATH": "/usr/bin:/bin", "MUFAKAT_HOME": str(self.home)},
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS_MAX,
            check=False,
        )
        if "Traceback" in done.stdout + done.stderr:
            raise self.fault(f"rule 4: a traceback of `status --json`: {done.stdout}{done.stderr}")
        return done.returncode, json.loads(done.stdout) if done.stdout.strip() else {"nodes": [], "said": done.stderr}

    # Processes

    def processes(self, home: Path | None = None) -> dict[int, str]:
        """Returns the node id of every node process of the home directory, by pid."""
        below = home or self.home
        found = {}
        for path in Path("/proc").glob("[0-9]*/environ"):
            with contextlib.suppress(OSError):
                pairs = (pair.partition(b"=") for pair in path.read_bytes().split(b"\0"))
                named = next((value for name, _, value in pairs if name == b"MUFAKAT_DATA_DIR"), None)
                if named and Path(os.fsdecode(named)).is_relative_to(below):
                    found[int(path.parts[2])] = Path(os.fsdecode(named)).parent.name
        return found

    def pids(self, node_id: str) -> list[int]:
        """Returns the pids of a node. More than one pid indicates a bug."""
        return [pid for pid, name in self.processes().items() if name == node_id]

    def send(self, pid: int, number: signal.Signals) -> None:
        """Sends a signal, but only if the process is a node of this home directory."""
        if pid in self.processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def freeze(self, pid: int) -> None:
        self.frozen.add(pid)
        self.send(pid, signal.SIGSTOP)

    def thaw(self) -> None:
        for pid in self.frozen:
            self.send(pid, signal.SIGCONT)
        self.frozen.clear()

    def kill_everything(self) -> None:
        """Kills all node processes at the end of a run."""
        for pid in self.processes(self.folder):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


def wait(condition: Callable[[], Any], seconds: float) -> Any:
    """Polls `condition` until it is true or the time is up, and returns its last result."""
    until = time.monotonic() + seconds
    while not (value := condition()) and time.monotonic() < until:
        time.sleep(0.1)
    return value
