"""Records the logs of a release with the code of that release::

    python -m tests.released.data.logs.record RELEASE CHECKOUT

The checkout does not need to be installed. Product code is imported only after the checkout is on `sys.path`.
"""

import sys
from collections.abc import Iterable, Sequence
from importlib import import_module
from itertools import chain
from pathlib import Path
from random import Random
from typing import Any

from tests.released.data.logs import versions_10_to_14, versions_15_and_16, versions_17_and_18, versions_19_to_22
from tests.released.data.logs.cache import CacheWorkload
from tests.released.data.logs.key_archive import archived_keys
from tests.released.data.logs.lock import LockWorkload
from tests.released.data.logs.queue import QueueWorkload
from tests.released.data.logs.recording import Entry, Log, Recording, apply, path_of, with_tuples, write
from tests.released.data.logs.workload import SNAPSHOT, Request, Step, Workload, request

WORKLOADS: dict[str, type[Workload]] = {"lock": LockWorkload, "queue": QueueWorkload, "cache": CacheWorkload}
#: The number of random entries at the release's newest log version, and at each older version.
NEWEST_ENTRIES = 1_500
EARLIER_ENTRIES = 100
#: Entries between two snapshots of a random log.
SNAPSHOT_EVERY = 150
#: Scripted logs have large states, so a long run of the same command gets a digest only at this interval.
SCRIPT_DIGEST_EVERY = 100
#: From this log version on, an entry may batch several commands.
BATCH_VERSION = 7
#: Limits that all groups have, with values that are low enough to be reached.
COMMON_LIMITS = {"idempotency_keys_max": (3,), "idempotency_bytes_max": (2_000,)}
#: Today's name -> the name in the releases up to `34a1b20`, which have no package `mufakat_server`.
OLD_NAMES = {
    "services.operations.catalogue": "services.catalogue",
    "can_batch": "may_share",
}


def is_old_layout() -> bool:
    return not Path(sys.path[0], "mufakat_server", "__init__.py").exists()


def release_name(name: str) -> str:
    """Returns the name that the checkout at the start of the path uses."""
    return OLD_NAMES.get(name, name) if is_old_layout() else name


def product_module(name: str) -> Any:
    """Imports a module of the server from the checkout at the start of the path."""
    if not Path(sys.path[0], "services", "base").is_dir():
        name = name.replace("services.base.", "services.")
    return import_module(release_name(name) if is_old_layout() else f"mufakat_server.{name}")


class Recorder:
    """Builds one log with the state machine and the encoder of the release."""

    def __init__(self, group: str, name: str, begins: int = 1, seed: int = 0) -> None:
        service = product_module("services.operations.catalogue").SERVICES[group]
        wrapper = product_module("services.base.replicated.machine").ReplicatedMachine
        self._group = group
        self._envelope = product_module("services.base.replicated.envelope")
        self._context = product_module("raft.state_machine").ApplyContext
        self.machine = wrapper(service.machine) if begins == 1 else service.replicated(begins)
        self.commands: dict[str, Any] = self.machine._commands
        self.log = Log(name, begins, [], {})
        self._random = Random(f"{group} {name} {seed}")
        self._workload = WORKLOADS[group](self._random, self.machine)
        self._time_ms = 1_000
        #: `(idempotency key, request)` of recent requests with a key.
        self._keyed: list[tuple[str, Request]] = []
        #: The name of the limit that is currently lowered.
        self._lowered: str | None = None

    def add_random(self, count: int) -> None:
        chance = self._workload.chance
        for _ in range(count):
            self._time_ms += 700_000 if chance(300) else self._random.choice([0, 0, 0, 10, 30, 30, 100, 400, 1_000])
            parts = [] if chance(12) else [self._next()]
            while parts and chance(2) and self._may_share(parts[0][0]) and self._may_share((part := self._next())[0]):
                parts.append(part)
            self._append(parts)
            if len(self.log.entries) % SNAPSHOT_EVERY == 0:
                self.take_snapshot()

    def add_script(self) -> None:
        """Appends the script. Snapshots follow the first two jumps of 1 s or more, which leave work unfinished."""
        previous_op, run = "", 0
        for step in self._workload.script():
            if isinstance(step, int):
                self._time_ms += step
                self._append([])
                if step >= 1_000 and len(self.log.snapshots) < 2:
                    self.take_snapshot()
            elif isinstance(step, list) and self._shares():
                self._append([(each, None) for each in step])
            else:
                for each in filter(self._command, step if isinstance(step, list) else [step]):
                    run = run + 1 if each.op == previous_op else 0
                    self._append([(each, None)], with_state=run < 3 or run % SCRIPT_DIGEST_EVERY == 0)
                    previous_op = each.op

    def add_script_of_version_9(self) -> None:
        self._add_steps(chain(self._workload.script_of_version_9(), archived_keys(self._workload)))

    def add_script_of_version_14(self) -> None:
        self._add_steps(versions_10_to_14.script(self._group, self._workload))

    def add_script_of_version_16(self) -> None:
        self._add_steps(versions_15_and_16.script(self._group, self._workload))

    def add_script_of_version_18(self) -> None:
        self._add_steps(versions_17_and_18.script(self._group, self._workload))

    def add_script_of_version_22(self, rises: Sequence[int]) -> None:
        self._add_steps(versions_19_to_22.script(self._group, self._workload, rises))

    def _add_steps(self, steps: Iterable[Step]) -> None:
        """Appends a script that chooses its own snapshots and idempotency keys. Every entry gets a digest."""
        for step in steps:
            if isinstance(step, Request):
                self._append([(step, step.key)])
            elif isinstance(step, int):
                self._time_ms += step
                self._append([])
            else:
                assert step == SNAPSHOT, step
                self.take_snapshot()

    def raise_version(self, version: int) -> None:
        self._append([(request("raise_version", version=version), None)])

    def take_snapshot(self) -> None:
        self.log.snapshots[len(self.log.entries)] = list(self.machine.snapshot())

    def _next(self) -> tuple[Request, str | None]:
        """Returns a request that is valid at the current log version, and its idempotency key."""
        workload = self._workload
        if self._keyed and workload.chance(9):
            key, first = self._random.choice(self._keyed)
            return self._random.choice(self._keyed)[1] if workload.chance(12) else workload.retry(first), key
        asked = self._set_limits() if workload.chance(15 if self._lowered else 70) else workload.next()
        if self._command(asked) is None:
            return self._next()
        if not workload.chance(5):
            return asked, None
        self._keyed = [*self._keyed[-3:], (f"key{len(self.log.entries)}", asked)]
        return asked, self._keyed[-1][0]

    def _set_limits(self) -> Request:
        """Returns a request that lowers a limit, or that resets the currently lowered limit."""
        if self._lowered:
            name, self._lowered = self._lowered, None
            return request("set_limits", limits=[(name, None)])
        limits = self._workload.LIMITS | COMMON_LIMITS
        self._lowered = self._random.choice(list(limits))
        return request("set_limits", limits=[(self._lowered, self._random.choice(limits[self._lowered]))])

    def _command(self, asked: Request) -> Any:
        """Returns the command struct with the fields of the current log version, or None if the version lacks it."""
        kind, version = self.commands.get(asked.op), self.machine.version
        if kind is None or getattr(kind, "SINCE", 0) > version:
            return None
        since = getattr(kind, "FIELDS_SINCE", {})
        names = [name for name in kind.__struct_fields__ if name in asked.fields and since.get(name, 0) <= version]
        return kind(**{name: with_tuples(asked.fields[name]) for name in names})

    def _shares(self) -> bool:
        return bool(self.machine.version >= BATCH_VERSION)

    def _may_share(self, asked: Request) -> bool:
        return self._shares() and getattr(self.machine.inner, release_name("can_batch"))(self._command(asked))

    def _encode(self, asked: Request, key: str | None) -> bytes:
        command = self._command(asked)
        fingerprint = None if key is None else self._envelope.fingerprint(command)
        return bytes(self._envelope.encode_command(command, idempotency_key=key, fingerprint=fingerprint))

    def _append(self, parts: list[tuple[Request, str | None]], *, with_state: bool = True) -> None:
        encoded = [self._encode(asked, key) for asked, key in parts]
        command = self._envelope.join_commands(encoded) if len(parts) > 1 else next(iter(encoded), None)
        context = self._context(len(self.log.entries) + 1, self._time_ms)
        result = apply(self._group, self.machine, context, command, with_state=with_state)
        self.log.entries.append(Entry(self._time_ms, command, result))
        for (asked, _), answer in zip(parts, result.answer if len(parts) > 1 else [result.answer], strict=False):
            self._workload.on_answer(asked, answer)


def record(group: str, seed: int = 0) -> Recording:
    """Records all logs of one group with the release that is on `sys.path`."""
    known = product_module("services.base.replicated.versions").KNOWN
    rising = Recorder(group, "rising", seed=seed)
    for version in range(2, known + 1):
        rising.add_random(EARLIER_ENTRIES)
        rising.raise_version(version)
    rising.add_random(NEWEST_ENTRIES)
    scripted = Recorder(group, "scripted")
    scripted.raise_version(known)
    scripted.add_script()
    logs = [rising.log, scripted.log]
    if hasattr(product_module("services.operations.catalogue").SERVICES[group], "replicated"):
        earliest = Recorder(group, "earliest", begins=0, seed=seed)
        earliest.add_random(2 * EARLIER_ENTRIES)
        earliest.raise_version(known)
        earliest.add_random(2 * EARLIER_ENTRIES)
        logs.append(earliest.log)
    if known >= 9:
        ninth = Recorder(group, "version 9", seed=seed)
        ninth.raise_version(9)
        ninth.add_script_of_version_9()
        logs.append(ninth.log)
    if known >= 14:
        fourteenth = Recorder(group, "version 14", seed=seed)
        fourteenth.raise_version(14)
        fourteenth.add_script_of_version_14()
        logs.append(fourteenth.log)
    if known >= 16:
        sixteenth = Recorder(group, "version 16", seed=seed)
        sixteenth.raise_version(16)
        sixteenth.add_script_of_version_16()
        logs.append(sixteenth.log)
    if known >= 18:
        eighteenth = Recorder(group, "version 18", seed=seed)
        eighteenth.raise_version(17)
        eighteenth.add_script_of_version_18()
        logs.append(eighteenth.log)
    if known >= 22:
        # An upgrade from 0.4.0 skips the versions in between.
        for name, rises in (("version 22", (19, 20, 21, 22)), ("18 to 22", (22,))):
            recorder = Recorder(group, name, seed=seed)
            recorder.raise_version(18)
            recorder.add_script_of_version_22(rises)
            logs.append(recorder.log)
    return Recording(known, {op: list(kind.__struct_fields__) for op, kind in rising.commands.items()}, logs)


def main(release: str, checkout: Path) -> None:
    sys.path[:0] = [str(checkout), str(checkout / "clients" / "python")]
    for package in ("common", "raft", "services"):
        assert Path(product_module(package).__path__[0]).parent == checkout, f"{package} is not from the checkout"
    for group in WORKLOADS:
        path = path_of(release, group)
        write(path, record(group))
        print(f"{path}: {path.stat().st_size} bytes")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]).resolve())
