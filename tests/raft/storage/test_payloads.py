"""Tests `Payloads` with damaged files, and against a plain model."""

import errno
from contextlib import suppress
from random import Random
from unittest.mock import patch

import pytest

from mufakat_server.raft.admission.group_identity import founded_group_id, given_group_id, restored_group_id
from mufakat_server.raft.payload_refs import Payload
from mufakat_server.raft.storage.payloads import Payloads
from mufakat_server.services.simulation.disk import Disk
from tests.raft.storage.memory import MEMORY_DIRECTORY, MemoryFile, MemoryFiles
from tests.raft.storage.payload_workloads import LIMITS, manifest_of, payload

pytestmark = pytest.mark.usefixtures("small_payload_files")

THREE = [payload(key, 20) for key in (1, 2, 3)]
LISTED = [each[:2] for each in THREE]
IDENTITIES = {
    "none": "",
    "given": given_group_id(wall_us=lambda: 1, random=Random(1)),
    "given too": given_group_id(wall_us=lambda: 2, random=Random(2)),
    "founded": founded_group_id(wall_us=lambda: 3, random=Random(3)),
    "restored": restored_group_id(4, wall_us=lambda: 4, random=Random(4)),
}


def with_one_file() -> tuple[MemoryFiles, Payloads, bytearray]:
    files = MemoryFiles()
    payloads = Payloads(files, MEMORY_DIRECTORY)
    payloads.add(THREE)
    payloads.use(1, manifest_of(THREE))
    (content,) = files.contents.values()
    return files, payloads, content


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("damage", ["flip", "cut"])
def test_damage_at_any_offset_is_reported_and_can_be_replaced(damage: str, restarts: bool) -> None:
    size = len(with_one_file()[2])
    for offset in range(size):
        files, payloads, content = with_one_file()
        if damage == "flip":
            content[offset] ^= 0x80 >> offset % 7
        else:
            del content[offset:]
        if restarts:
            payloads = Payloads(files, MEMORY_DIRECTORY)
            payloads.use(1, manifest_of(THREE))
        # The position of the payload at the offset. It is negative in the index, which only a start reads.
        hit = (offset - size) // 20 + 3
        lost = [each for at, each in enumerate(THREE) if at == hit or (at > hit and damage == "cut")]
        lost = THREE if hit < 0 and restarts else lost

        assert payloads.check(LISTED) == {each.key: each.data for each in THREE if each not in lost}, offset
        assert payloads.damaged == {each.key: each.ref for each in lost}

        payloads.add(lost)
        assert payloads.damaged == {}
        assert payloads.read(LISTED) == {each.key: each.data for each in THREE}


@pytest.mark.catches("unsettled_payload_file_is_freed")
def test_a_new_file_is_not_freed_before_its_snapshot_takes_effect() -> None:
    payloads = Payloads(MemoryFiles(), MEMORY_DIRECTORY)
    payloads.add(THREE)

    payloads.free()
    payloads.use(1, manifest_of(THREE))

    assert payloads.check(LISTED) == {each.key: each.data for each in THREE}


@pytest.mark.parametrize(("writer", "is_kept"), [("ours", True), ("ours too", False), ("", False)])
def test_a_claim_keeps_only_the_files_that_its_group_is_known_to_have_written(writer: str, is_kept: bool) -> None:
    files = MemoryFiles()
    before = Payloads(files, MEMORY_DIRECTORY)
    if writer:
        before.claim(writer)
    before.add(THREE)

    for payloads in (Payloads(files, MEMORY_DIRECTORY), Payloads(files, MEMORY_DIRECTORY)):
        payloads.claim("ours")

        assert payloads.lacking(LISTED) == ([] if is_kept else LISTED)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("later", IDENTITIES)
@pytest.mark.parametrize("earlier", IDENTITIES)
def test_files_survive_a_second_claim_only_if_it_is_from_the_same_group(earlier, later, restarts):
    files = MemoryFiles()
    payloads = Payloads(files, MEMORY_DIRECTORY)
    payloads.claim(IDENTITIES[earlier])
    payloads.add(THREE)
    payloads = Payloads(files, MEMORY_DIRECTORY) if restarts else payloads

    payloads.claim(IDENTITIES[later])

    is_same = earlier == later != "none"
    # A group of an older release gets its identity late, possibly while its first snapshot needs the files.
    is_late = not restarts and "none" in (earlier, later) and {earlier, later} <= {"none", "given", "given too"}
    assert payloads.lacking(LISTED) == ([] if is_same or is_late else LISTED)


def test_a_claim_deletes_a_file_that_was_unreadable_at_the_start():
    files = MemoryFiles()
    Payloads(files, MEMORY_DIRECTORY).add(THREE)
    with patch.object(files, "open_readonly", side_effect=OSError(errno.EIO, "once")):
        payloads = Payloads(files, MEMORY_DIRECTORY)

    payloads.claim("ours")

    assert Payloads(files, MEMORY_DIRECTORY).lacking(LISTED) == LISTED


def test_the_record_of_an_earlier_owner_does_not_cover_later_files():
    files = MemoryFiles()
    payloads = Payloads(files, MEMORY_DIRECTORY)
    payloads.claim("theirs")
    payloads.add(THREE)
    payloads.settle()
    payloads.free()
    Payloads(files, MEMORY_DIRECTORY).claim("ours")
    # After its first snapshot, a node claims nothing.
    Payloads(files, MEMORY_DIRECTORY).add(THREE)

    payloads = Payloads(files, MEMORY_DIRECTORY)
    payloads.claim("theirs")

    assert payloads.lacking(LISTED) == LISTED


def test_freed_files_do_not_return_under_a_new_owner_after_a_power_loss():
    for seed in range(100):
        disk = Disk(Random(seed), lambda seconds: False, count=lambda name: None)
        disk.files.make_directory(MEMORY_DIRECTORY)
        payloads = Payloads(disk.files, MEMORY_DIRECTORY)
        payloads.add(THREE)
        payloads.settle()
        payloads.free()
        payloads.claim("ours")
        with patch.object(disk.files, "sync_directory", side_effect=InterruptedError), suppress(InterruptedError):
            payloads.add([payload(4, 20)])
        disk.power_lost()

        payloads = Payloads(disk.files, MEMORY_DIRECTORY)
        payloads.claim("ours")

        assert payloads.lacking(LISTED) == LISTED, seed


def test_a_read_error_loses_only_the_payload_at_the_bad_sector(monkeypatch: pytest.MonkeyPatch) -> None:
    _, payloads, content = with_one_file()
    read, bad = MemoryFile.read, len(content) - 30

    def failing(file: MemoryFile, offset: int, size: int) -> bytes:
        if offset <= bad < offset + size:
            raise OSError(errno.EIO, "bad sector")
        return read(file, offset, size)

    monkeypatch.setattr(MemoryFile, "read", failing)

    assert [*payloads.check(LISTED)] == [1, 3]
    assert [*payloads.damaged] == [2]


class Model:
    """Makes random calls in an order that `raft.payloads` allows, and knows which payloads must be readable."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.files = MemoryFiles()
        self.payloads = Payloads(self.files, MEMORY_DIRECTORY)
        self.index = self.last_key = 0
        #: The payloads of the manifest, those added since the last `settle`, and those that a hold protects.
        self.used: set[Payload] = set()
        self.added: set[Payload] = set()
        self.held: set[Payload] = set()
        #: Payloads that were added but never listed, as by a failed snapshot. They may be added again.
        self.unlisted: set[Payload] = set()
        self.damaged: set[Payload] = set()

    def some(self, payloads: set[Payload], share: float) -> set[Payload]:
        return {each for each in sorted(payloads) if self.random.random() < share}

    def add(self) -> None:
        first, self.last_key = self.last_key + 1, self.last_key + self.random.choice((1, 1, 4, 8))
        new = {payload(key, self.random.randint(20, 150)) for key in range(first, self.last_key + 1)}
        self.unlisted = self.some(self.unlisted, 0.7) | new
        self.payloads.add(self.unlisted)
        self.added |= self.unlisted

    def use(self) -> None:
        self.index += 1
        self.used = self.some(self.used, self.random.choice((0.3, 0.9, 1.0))) | self.some(self.added, 0.9)
        self.added, self.unlisted = set(), self.unlisted - self.used
        self.payloads.use(self.index, manifest_of(self.used))
        self.payloads.use(self.index - 1, ())

    def settle(self) -> None:
        self.payloads.settle()
        self.added = set()

    def free(self) -> None:
        self.payloads.free(manifest_of(self.held))

    def hold(self) -> None:
        self.held = self.some(self.held, 0.3) | self.some(self.used | self.added, 0.8)

    def damage(self) -> None:
        for each in self.some(self.used - self.damaged, 0.1):
            content = self.files.contents[self.payloads.find(each.key, each.ref)[0].path]
            content[content.index(each.data)] ^= 1
            self.damaged.add(each)

    def replace(self) -> None:
        self.payloads.check([each[:2] for each in self.used])
        assert self.payloads.damaged == {each.key: each.ref for each in self.damaged & self.used}
        self.payloads.add(self.damaged & self.used)
        self.damaged -= self.used

    def reopen(self) -> None:
        self.payloads = Payloads(self.files, MEMORY_DIRECTORY)
        self.payloads.use(self.index, manifest_of(self.used))
        self.added, self.held = set(), set()

    def free_all(self) -> None:
        self.replace()
        self.settle()
        assert not all(self.payloads.free(manifest_of(self.held)) for _ in range(100))
        self.held -= self.damaged
        for _ in range(2):  # The second round marks the held payloads in the files that the first round has written.
            self.settle()
            assert not all(self.payloads.free(manifest_of(self.held)) for _ in range(100))
        files = self.payloads._by_number.values()
        used, held = self.payloads.used_bytes, sum([len(each.data) for each in self.held - self.used])
        assert all(file.kept_bytes for file in files)
        assert sum([file.held_bytes for file in files]) == held
        assert sum([file.unused_bytes for file in files]) <= max(used, held) // 2 + LIMITS["FILE_BYTES"]
        assert sum([file.kept_bytes < LIMITS["SMALL_FILE_BYTES"] for file in files]) <= LIMITS["SMALL_FILES_MAX"]

    def check(self) -> None:
        payloads, needed = self.payloads, self.used | self.added | self.held
        assert payloads.read([each[:2] for each in needed]) == {key: data for key, _, data in needed - self.damaged}
        assert payloads.damaged.keys() <= {each.key for each in self.damaged & self.used}
        assert payloads.used_bytes == sum([len(each.data) for each in self.used])
        assert payloads.used_bytes == sum([file.used_bytes for file in payloads._by_number.values()])
        assert payloads.file_bytes == sum(map(len, self.files.contents.values()))


@pytest.mark.parametrize("seed", range(20))
def test_random_calls_keep_the_needed_payloads_and_bound_the_unused_bytes(seed: int) -> None:
    model = Model(seed)
    steps = {
        model.add: 6,
        model.use: 3,
        model.settle: 2,
        model.free: 3,
        model.hold: 1,
        model.damage: 1,
        model.replace: 0.5,
        model.reopen: 0.5,
        model.free_all: 0.5,
    }

    for step in (*model.random.choices([*steps], [*steps.values()], k=120), model.free_all):
        step()
        model.check()
