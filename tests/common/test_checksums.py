"""Tests that the stepwise checksum equals zlib's."""

from random import Random
from zlib import crc32

import pytest

from mufakat_server.common.checksums import LOCKED_BYTES_MAX, STEP_BYTES, checksum_of


@pytest.mark.parametrize("size", [0, STEP_BYTES, STEP_BYTES + 1, 15_360, LOCKED_BYTES_MAX, LOCKED_BYTES_MAX + 1])
def test_the_checksum_equals_that_of_zlib(size):
    data = Random(size).randbytes(size)

    assert (checksum_of(data), checksum_of(data, 7)) == (crc32(data), crc32(data, 7))
