"""Tests the background verification of the payload files, on simulated nodes."""

import errno
from contextlib import closing
from itertools import chain, repeat
from unittest.mock import DEFAULT, Mock, patch

import pytest

from mufakat_server.raft.payloads import verifying
from mufakat_server.raft.storage.record import FILE_HEADER_BYTES, RECORD_BYTES_MIN
from tests.services.queue.backlog import backlog_of, text

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def short_pauses():
    with patch.multiple(verifying, FIRST_PAUSE_MS=5_000, PASS_PAUSE_MS=10_000):
        yield


def test_a_payload_that_nobody_reads_survives_damage_on_one_node_after_the_other():
    with backlog_of(100) as backlog:
        for name in backlog.world.nodes:
            reader = backlog.replica(name).payloads
            backlog.damage(name, 30)
            backlog.world.until(lambda reader=reader: reader.restored == 1, 20, "the payload is restored")

        assert backlog.drain() == [*map(text, range(100))]


def test_a_pass_keeps_to_its_rate_and_shows_in_the_metrics():
    with (
        patch.multiple(verifying, STEP_BYTES_MAX=5_000, BYTES_PER_SECOND_MAX=5_000),
        backlog_of(100, nodes=1) as backlog,
    ):
        world, replica = backlog.world, backlog.replica("n1")
        verifier, used = replica.snapshotter.verifier, replica.payloads.files.used_bytes
        backlog.damage("n1", 30)
        world.until(lambda: verifier.verified_bytes, 10, "the pass begins")
        began = world.loop.time()

        world.until(lambda: verifier.verified_bytes == used, 60, "the pass ends")

        assert world.loop.time() - began >= used / 5_000 - 1
        world.sleep(5)
        metrics = backlog.ask("/metrics").decode()
        assert f'mufakat_payloads_verified_bytes_total{{group="queue"}} {used}' in metrics
        assert 'mufakat_payloads_damaged{group="queue"} 1' in metrics


@pytest.mark.parametrize("offset", [0, FILE_HEADER_BYTES + RECORD_BYTES_MIN])
def test_a_file_with_a_damaged_index_is_replaced_before_a_restart_loses_its_payloads(offset):
    with backlog_of(100, nodes=1) as backlog:
        files, (path, *_) = backlog.files("n1")
        with closing(files.open(path)) as file:
            file.write(offset, b"?")
            file.sync()

        backlog.world.until(lambda: path not in backlog.files("n1")[1], 20, "the file is replaced")

        backlog.world.nodes["n1"].power_off()
        backlog.world.heal()
        backlog.world.until_all_serve()
        assert backlog.drain() == [*map(text, range(100))]


@pytest.mark.parametrize("failures", [1, 1_000_000], ids=["once", "for a long time"])
def test_a_lack_of_file_descriptors_is_not_damage(failures: int) -> None:
    with backlog_of(100) as backlog:
        world, replica = backlog.world, backlog.replica("n1")
        files, paths = backlog.files("n1")
        error = OSError(errno.EMFILE, "Too many open files")
        opening = Mock(wraps=files.open_readonly, side_effect=chain(repeat(error, failures), repeat(DEFAULT)))

        with patch.object(files, "open_readonly", opening), patch.object(files, "create", side_effect=error):
            world.sleep(20)

        assert opening.called
        assert (replica.closed, replica.payloads.files.damaged) == (None, {})
        assert backlog.files("n1")[1] == paths
        backlog.damage("n1", 30)
        world.until(lambda: replica.payloads.restored == 1, 20, "the verification continues")
