"""Tests of the simulated disk: equivalence with a real file system, injected faults, and power loss."""

import errno
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest

from mufakat_server.raft.storage import DataDirectoryInUse, open_storage, snapshot_file
from mufakat_server.raft.storage.files import File, Files, RealFiles
from mufakat_server.services.simulation.disk import Disk
from tests.raft.storage import power_loss
from tests.raft.storage.builders import SEGMENT_BYTES
from tests.raft.storage.oracle import Oracle, check_recovered
from tests.raft.storage.power_loss import Image, PowerLossFiles
from tests.raft.storage.workloads import anything

DIRECTORY = Path("/machine/data")


def no_pause(seconds: float) -> None:
    raise AssertionError("nothing was to wait")


def new_disk(seed: int = 0, pause: Callable[[float], None] = no_pause, **settings: Any) -> Disk:
    disk = Disk(Random(seed), pause, **settings)
    disk.files.make_directory(DIRECTORY)
    return disk


def content(files: Files, path: Path) -> bytes:
    file = files.open_readonly(path)
    found = file.read(0, file.size() + 1)
    file.close()
    return found


def written(files: Files, path: Path, data: bytes) -> File:
    """Creates a file with this content, without syncing it."""
    file = files.create(path)
    file.write(0, data)
    return file


def durable(files: Files, path: Path, data: bytes) -> File:
    file = written(files, path, data)
    file.sync()
    files.sync_directory(path.parent)
    return file


# Comparison with a real file system

#: Paths for files and directories. Some are nested, and some can never exist.
NAMES = ("a", "b", "d", "d/a", "d/b", "a/x")


def outcome(root: Path, call: Callable[[], Any]) -> Any:
    """Returns the result of a call, or its error and the relative paths in that error."""
    try:
        return call()
    except DataDirectoryInUse:
        return "in use"
    except OSError as error:
        named = [Path(name).relative_to(root) for name in (error.filename, error.filename2) if name is not None]
        return type(error), error.errno, named


def walk(files: Files, root: Path, seed: int) -> list[Any]:
    """Runs random operations on paths and open files, and returns their outcomes."""
    random, told = Random(seed), []
    opened: list[File] = []
    locks: list[Any] = []
    for _ in range(80):
        path = root / random.choice(NAMES)
        other, offset = path.with_name(random.choice("abd")), random.randrange(9)
        data = random.randbytes(random.randrange(5))
        if opened and random.random() < 0.6:
            file = random.choice(opened)
            calls: list[Callable[[], Any]] = [
                lambda file=file, offset=offset: file.read(offset, 6),
                lambda file=file, offset=offset, data=data: file.write(offset, data),
                lambda file=file, offset=offset: file.truncate(offset),
                lambda file=file, offset=offset: file.preallocate(1 + offset),
                file.size,
                file.sync,
            ]
            told.append(outcome(root, random.choices(calls, (6, 6, 2, 2, 2, 1))[0]))
            continue
        if locks and random.random() < 0.3:
            locks.pop(random.randrange(len(locks))).close()
            continue
        ways = (
            files.create,
            files.open,
            files.open_readonly,
            files.lock,
            files.lock_shared,
            files.make_directory,
            files.names,
            files.remove,
            files.sync_directory,
            lambda path, other=other: files.rename(path, other),
        )
        way, is_directory = random.choice(ways), isinstance(outcome(root, partial(files.names, path)), list)
        if way in (files.open_readonly, files.lock_shared) and is_directory:
            # Operating systems allow opening a directory like this, but nodes never do it.
            continue
        found = outcome(root, partial(way, path))
        if hasattr(found, "read"):
            opened.append(found)
        elif hasattr(found, "close"):
            locks.append(found)
        told.append("opened" if hasattr(found, "close") else found)
    for each in (*opened, *locks):
        outcome(root, each.close)
    return told


@pytest.mark.long
def test_results_and_errors_match_a_real_file_system(tmp_path: Path) -> None:
    for seed in range(150):
        real, simulated = tmp_path / str(seed), DIRECTORY
        real.mkdir()
        assert walk(RealFiles(), real, seed) == walk(new_disk().files, simulated, seed), f"seed {seed}"


# Processes


def test_process_death_keeps_written_data_and_releases_handles_and_locks() -> None:
    """Unsynced data survives in the page cache. The handles of the dead process have no further effect."""
    disk = new_disk()
    files, path = disk.files, DIRECTORY / "a"
    file, lock = written(files, path, b"abc"), files.lock(DIRECTORY / "LOCK")
    disk.process_died()
    for call in (lambda: file.write(0, b"x"), file.sync, file.size, lambda: files.create(path)):
        with pytest.raises(OSError, match="Bad file descriptor"):
            call()

    held = disk.files.lock(DIRECTORY / "LOCK")
    lock.close()
    file.close()
    with pytest.raises(DataDirectoryInUse):
        disk.files.lock(DIRECTORY / "LOCK")
    held.close()
    assert content(disk.files, path) == b"abc"


def calls(disk: Disk) -> list[Callable[[], object]]:
    """Returns one call for each operation that blocks when the disk hangs."""
    file, files = disk.files.open(DIRECTORY / "a"), disk.files
    return [
        file.sync,
        lambda: file.write(0, b"x"),
        lambda: file.truncate(0),
        lambda: file.preallocate(10),
        lambda: file.read(0, 1),
        lambda: files.create(DIRECTORY / "b"),
        lambda: files.open(DIRECTORY / "a"),
        lambda: files.names(DIRECTORY),
        lambda: files.rename(DIRECTORY / "a", DIRECTORY / "b"),
        lambda: files.remove(DIRECTORY / "a"),
        lambda: files.sync_directory(DIRECTORY),
        lambda: files.make_directory(DIRECTORY / "d"),
        lambda: files.lock(DIRECTORY / "LOCK"),
    ]


@pytest.mark.parametrize("end", [Disk.process_died, Disk.power_lost])
def test_blocked_call_of_a_dead_process_changes_nothing(end: Callable[[Disk], None]) -> None:
    """Its thread may resume after the next process has started."""
    for number in range(13):
        disk = new_disk(pause=lambda seconds: end(disk))  # noqa: B023 - it is called in this turn
        durable(disk.files, DIRECTORY / "a", b"abc")
        call = calls(disk)[number]
        disk.hang()
        with pytest.raises(OSError, match="Bad file descriptor"):
            call()

        disk.resume()
        assert disk.files.names(DIRECTORY) == ["a"]
        assert content(disk.files, DIRECTORY / "a") == b"abc"


def test_sync_interrupted_by_process_death_does_not_make_data_durable() -> None:
    """Otherwise the simulation would treat data as durable that the disk had not finished writing."""

    def left(seed: int) -> bytes:
        disk = new_disk(seed, lambda seconds: disk.process_died())
        file = durable(disk.files, DIRECTORY / "a", b"abc")
        file.write(0, b"xyz")
        disk.delay_s = (1.0, 2.0)
        with pytest.raises(OSError, match="Bad file descriptor"):
            file.sync()
        disk.power_lost()
        return content(disk.files, DIRECTORY / "a")

    assert {b"abc", b"xyz"} <= {left(seed) for seed in range(40)}


# Faults


def test_only_syncs_take_time_and_low_throughput_makes_them_longer() -> None:
    pauses: list[float] = []
    disk = new_disk(pause=pauses.append)
    disk.delay_s = (0.5, 0.7)
    file = written(disk.files, DIRECTORY / "a", bytes(250))
    file.read(0, 3)
    assert pauses == []

    disk.files.sync_directory(DIRECTORY)
    disk.bytes_per_s = 1_000
    file.sync()
    assert 0.5 <= pauses[0] <= 0.7 and 0.75 <= pauses[1] <= 0.95


def test_a_long_sync_ends_soon_after_the_disk_is_healed() -> None:
    pauses: list[float] = []
    disk = new_disk(1, lambda seconds: pauses.append(seconds) or disk.heal())
    file = written(disk.files, DIRECTORY / "a", bytes(10_000))
    disk.bytes_per_s = 1_000

    file.sync()

    assert sum(pauses) == 1


def test_data_written_during_a_sync_needs_another_sync() -> None:
    """The disk may already have flushed that part of the file."""

    def left(seed: int) -> bytes:
        disk = new_disk(seed, lambda seconds: file.write(1, b"b"))
        file = durable(disk.files, DIRECTORY / "a", b"")
        file.write(0, b"a")
        disk.delay_s = (0.1, 0.1)
        file.sync()
        disk.power_lost()
        return content(disk.files, DIRECTORY / "a")

    assert {left(seed) for seed in range(40)} == {b"a", b"ab"}


def test_full_disk_accepts_writes_that_need_no_new_space() -> None:
    disk = new_disk()
    file = written(disk.files, DIRECTORY / "a", b"x" * 60)
    file.preallocate(90)
    disk.is_full = True
    file.write(0, b"y" * 90)
    for call in (lambda: file.write(50, b"y" * 41), lambda: file.preallocate(91)):
        with pytest.raises(OSError, match="No space"):
            call()
    file.truncate(50)
    with pytest.raises(OSError, match="No space"):
        file.write(50, b"z")

    assert content(disk.files, DIRECTORY / "a") == b"y" * 50
    assert disk.space().free_bytes == 0
    disk.is_full = False
    file.write(50, b"z")


def test_data_of_a_failed_sync_is_readable_but_not_durable() -> None:
    """A later successful sync does not make it durable either (Rebello et al., ATC'20)."""
    for seed in range(20):
        disk = new_disk(seed)
        file = durable(disk.files, DIRECTORY / "a", b"0123456789")
        file.write(2, b"xx")
        file.write(10, b"more")
        disk.fail_next_sync()
        with pytest.raises(OSError, match="Input/output"):
            file.sync()
        assert file.read(0, 100) == b"01xx456789more"

        file.write(6, b"yy")
        file.sync()
        assert file.read(0, 100) == b"01xx45yy89more"
        disk.power_lost()
        assert content(disk.files, DIRECTORY / "a") == b"012345yy89\0\0\0\0"


def test_new_file_size_can_survive_a_failed_sync() -> None:
    """The size is kept in the journal of the file system."""

    def left(seed: int) -> bytes:
        disk = new_disk(seed)
        file = durable(disk.files, DIRECTORY / "a", b"0123456789")
        file.truncate(4)
        disk.fail_next_sync()
        with pytest.raises(OSError, match="Input/output"):
            file.sync()
        disk.power_lost()
        return content(disk.files, DIRECTORY / "a")

    assert {left(seed) for seed in range(40)} == {b"0123", b"0123456789"}


# Power loss

Step = Callable[[Files, Path], None]


class Script:
    """A random sequence of operations on one directory, short enough to enumerate all states after a power loss."""

    def __init__(self, seed: int, count: int) -> None:
        self._random = Random(seed)
        self._steps: list[Step] = []
        self._names: set[str] = set()
        for _ in range(count):
            ways = [self._create, self._sync_directory]
            if self._names:
                ways += [*[self._write] * 3, self._sync, self._resize, self._rename, self._remove]
            self._random.choice(ways)()

    def _on_file(self, change: Callable[[File], None]) -> None:
        name = self._random.choice(sorted(self._names))
        self._steps.append(lambda files, directory: change(files.open(directory / name)))

    def _create(self) -> None:
        name = self._random.choice("ab")
        self._names.add(name)
        self._steps.append(lambda files, directory: files.create(directory / name).close())

    def _write(self) -> None:
        offset, data = self._random.choice((0, 2, 509, 511, 512)), self._random.randbytes(self._random.randint(1, 5))
        self._on_file(lambda file: file.write(offset, data))

    def _sync(self) -> None:
        self._on_file(lambda file: file.sync())

    def _resize(self) -> None:
        size, is_reserved = self._random.choice((0, 3, 511, 600)), self._random.random() < 0.5
        self._on_file(lambda file: file.preallocate(size) if is_reserved else file.truncate(size))

    def _rename(self) -> None:
        old, new = self._random.sample("abc", 2)
        if old in self._names:
            self._names.discard(old)
            self._names.add(new)
            self._steps.append(lambda files, directory: files.rename(directory / old, directory / new))

    def _remove(self) -> None:
        name = self._random.choice(sorted(self._names))
        self._names.discard(name)
        self._steps.append(lambda files, directory: files.remove(directory / name))

    def _sync_directory(self) -> None:
        self._steps.append(lambda files, directory: files.sync_directory(directory))

    def _run(self, files: Files) -> None:
        for step in self._steps:
            step(files, DIRECTORY)

    def allowed(self, at_most: int) -> set[frozenset[tuple[str, bytes]]] | None:
        """Returns all states that `PowerLossFiles` allows after the script, or None beyond `at_most` states."""
        files = PowerLossFiles()
        self._run(files)
        found = set()
        for number, image in enumerate(files.freeze().images()):
            if number == at_most:
                return None
            found.add(frozenset(image.items()))
        return found

    def left(self, seed: int) -> frozenset[tuple[str, bytes]]:
        """Runs the script on a simulated disk, cuts the power, and returns the remaining files."""
        disk = new_disk(seed)
        self._run(disk.files)
        disk.power_lost()
        image: Image = {name: content(disk.files, DIRECTORY / name) for name in disk.files.names(DIRECTORY)}
        return frozenset(image.items())


@pytest.mark.long
def test_power_loss_produces_the_states_that_the_enumeration_allows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(power_loss, "TORN_STEP", 1)
    monkeypatch.setattr(power_loss, "PIECES_EXHAUSTIVE_MAX", 99)
    whole = 0
    for seed in range(150):
        script = Script(seed, count=3 + seed % 10)
        allowed = script.allowed(at_most=3000)
        if allowed is not None:
            found = {script.left(chance) for chance in range(40)}
            assert found <= allowed, f"seed {seed}"
            whole += len(allowed) > 3 and found == allowed
    assert whole > 10


def test_renamed_directory_has_the_same_content_under_each_surviving_name() -> None:
    """A power loss can keep the second rename and lose the first, which leaves the directory with two names."""
    outcomes = set()
    for seed in range(100):
        disk = new_disk(seed)
        disk.files.make_directory(DIRECTORY / "one")
        durable(disk.files, DIRECTORY / "one" / "a", b"x")
        written(disk.files, DIRECTORY / "one" / "b", b"y").sync()
        disk.files.rename(DIRECTORY / "one", DIRECTORY / "two")
        disk.files.rename(DIRECTORY / "two", DIRECTORY / "three")
        disk.power_lost()
        names = disk.files.names(DIRECTORY)
        assert {content(disk.files, DIRECTORY / name / "a") for name in names} == {b"x"}
        assert len({tuple(disk.files.names(DIRECTORY / name)) for name in names}) == 1
        outcomes.add(tuple(names))

    assert outcomes == {("one",), ("two",), ("three",), ("one", "three")}


# Raft storage on the simulated disk


class PowerCut(BaseException):
    """Interrupts the running operation."""


@pytest.mark.parametrize("seed", range(30))
def test_storage_recovers_from_random_power_losses(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Acknowledged writes survive five crashes of one data directory at random syncs, including syncs during
    recovery. Some crashes follow a failed sync, and some kill only the process."""
    monkeypatch.setattr(snapshot_file, "BLOCK_BYTES", 1024)
    monkeypatch.setattr(snapshot_file, "SYNC_BYTES", 1500)
    random = Random(seed)
    syncs_left = 0

    def pause(seconds: float) -> None:
        nonlocal syncs_left
        syncs_left -= 1
        if syncs_left <= 0:
            raise PowerCut

    disk = Disk(Random(seed), pause)
    oracle = None
    for life in range(5):
        syncs_left = random.randrange(1, 30)
        disk.delay_s = (0.001, 0.002)
        try:
            storage, recovered = open_storage(DIRECTORY, segment_bytes=SEGMENT_BYTES, files=disk.files)
            if oracle is None:
                oracle = Oracle(storage)
            else:
                state = check_recovered(storage, recovered, oracle.allowed)
                oracle = Oracle(storage, state)
            if random.random() < 0.3:
                disk.fail_next_sync()
            anything(seed * 10 + life)(oracle)
        except PowerCut:
            pass
        except OSError as error:
            assert error.errno == errno.EIO
        if random.random() < 0.8:
            disk.power_lost()
        else:
            disk.process_died()
    disk.delay_s = (0.0, 0.0)
    storage, recovered = open_storage(DIRECTORY, segment_bytes=SEGMENT_BYTES, files=disk.files)
    if oracle is not None:
        check_recovered(storage, recovered, oracle.allowed)
