"""Interrupts each operation on payload files with a power loss, a crash, an I/O error or a full disk.

Every payload that the recovered snapshot lists must then be readable and intact.
"""

import errno
from collections.abc import Callable, Iterator
from itertools import count

import pytest

from mufakat_server.raft.payload_refs import listed_in_all
from tests.raft.storage.io_faults import NEED_SPACE, Fault
from tests.raft.storage.payload_workloads import (
    EVERY_WORK,
    Node,
    add_and_list,
    check_listed,
    compact,
    install,
    merge,
    replace_damaged,
)
from tests.raft.storage.power_loss import Moment, PowerLossFiles

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("small_payload_files")]
every_work = pytest.mark.parametrize("work", EVERY_WORK, ids=lambda work: work.__name__)

Work = Callable[[Node], None]
#: A moment, and the arguments of `check_listed` for it.
Expected = tuple[Moment, int, frozenset[int]]


def moments_of(work: Work, node: Node) -> list[Expected]:
    """Runs the workload, and returns the moments before each of its operations and after the last one."""
    moments: list[Expected] = []
    node.files.before = lambda operation: moments.append((node.files.freeze(), node.acknowledged, node.damaged))
    work(node)
    node.files.before("end")
    return moments


def check_power_losses(moments: list[Expected], then: Work = lambda node: None) -> int:
    """Checks all disk images that the moments could leave, and returns their number."""
    seen = set()
    for moment, acknowledged, damaged in moments:
        for image in moment.images():
            if (identity := (frozenset(image.items()), acknowledged, damaged)) not in seen:
                seen.add(identity)
                node = Node(PowerLossFiles.from_image(image))
                check_listed(node, acknowledged, damaged)
                node.damaged = damaged
                then(node)
    return len(seen)


def go_on(node: Node) -> None:
    """Frees the leftovers and adds a payload. The recovered payloads must survive that too."""
    keys = [key for key, _ in listed_in_all(node.payloads.manifest)]
    node.free()
    node.add([99])
    node.snapshot([*keys, 99])
    assert all(set(each) & {*keys, 99} for each in node.keys_by_file())
    node.files.restart()
    check_listed(Node(node.files), node.acknowledged, node.damaged)


def interrupted(work: Work, code: int, kinds: tuple[str, ...] = ("",)) -> Iterator[tuple[Node, Fault]]:
    """Runs the workload once for each of its operations, with an error at that operation."""
    for number in count():
        node = Node(PowerLossFiles())
        node.files.before = fault = Fault(number, code, kinds)
        try:
            work(node)
        except OSError as error:
            assert error.errno == code == errno.EIO
        if not fault.struck:
            assert number >= 8
            return
        yield node, fault


@every_work
def test_every_power_loss_keeps_the_listed_payloads(work: Work) -> None:
    moments = moments_of(work, Node(PowerLossFiles()))

    assert check_power_losses(moments, go_on) > len(moments)


@pytest.mark.parametrize(
    ("work", "omitted"),
    [
        (add_and_list, "sync 0000000000000001.payloads.tmp"),
        (add_and_list, "sync 0000000000000002.payloads.tmp"),
        (install, "sync 0000000000000002.payloads.tmp"),
        (install, "sync 0000000000000003.payloads.tmp"),
        (compact, "sync 0000000000000004.payloads.tmp"),
        (merge, "sync 0000000000000004.payloads.tmp"),
        (replace_damaged, "sync 0000000000000003.payloads.tmp"),
    ],
)
def test_the_sync_of_each_payload_file_is_needed(work: Work, omitted: str) -> None:
    moments = moments_of(work, Node(PowerLossFiles(pretends=lambda operation: operation == omitted)))

    with pytest.raises(AssertionError):
        check_power_losses(moments)


@pytest.mark.parametrize(("work", "number"), [(install, 3), (compact, 4), (merge, 4), (replace_damaged, 3)])
def test_the_sync_of_the_directory_is_needed(work: Work, number: int) -> None:
    """Omits the sync after one rename. Before a local snapshot, the sync for the snapshot file would hide that."""
    node, name = Node(PowerLossFiles()), f"{number:016d}.payloads"
    node.files.pretends = lambda operation: operation == "sync_directory" and node.files.namings[-1].name == name
    moments = moments_of(work, node)

    with pytest.raises(AssertionError):
        check_power_losses(moments)


@every_work
def test_an_error_at_any_operation_stops_the_work_and_a_restart_recovers(work: Work) -> None:
    """The restarted process sees unsynced names. It must not rely on them, because the power may still fail."""
    for failed, fault in interrupted(work, errno.EIO):
        # Only a received snapshot whose sync has failed is still deleted.
        assert all(each.startswith("remove ") and each.endswith(".part") for each in fault.after)
        failed.files.restart()
        node = Node(failed.files)
        check_listed(node, failed.acknowledged, failed.damaged)
        node.damaged = failed.damaged
        check_power_losses(moments_of(Node.free, node))


def test_a_copy_that_resumes_after_a_crash_relies_only_on_durable_files() -> None:
    for failed, _ in interrupted(install, errno.EIO):
        failed.files.restart()
        node = Node(failed.files)
        node.install([2, 3, 4, 5, 6])
        assert check_power_losses([(node.files.freeze(), node.acknowledged, node.damaged)])


@every_work
def test_a_full_disk_at_any_operation_leaves_no_file_and_a_retry_succeeds(work: Work) -> None:
    full_count = 0
    for node, _ in interrupted(work, errno.ENOSPC, NEED_SPACE):
        full_count += node.full_count
        check_power_losses([(node.files.freeze(), node.acknowledged, node.damaged)])
    assert full_count >= 8
