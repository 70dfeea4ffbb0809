"""Tests the link on which a follower sends requests to the leader."""

from random import Random

import pytest

from mufakat_server.common.wire import pack_known
from mufakat_server.services.protocols.redis.writes import link, messages
from mufakat_server.services.protocols.redis.writes.messages import CommandRequest, Following


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.catches("frame_after_a_gap_is_accepted")
def test_each_message_arrives_once_although_frames_are_lost_repeated_and_reordered(monkeypatch, seed):
    monkeypatch.setattr(link, "FRAME_BYTES", 10)
    monkeypatch.setattr(link, "WINDOW_BYTES", 80)
    random, frames, receipts, arrived = Random(seed), [], [], []
    up = link.Uplink("name", 1, lambda frame: random.random() < 0.9 and not frames.append(frame))
    down = link.Downlink("name")
    small, large = [b"%d" % number for number in range(20)], [random.randbytes(size) for size in (10, 95, 200)]
    up.add_large(large)
    for message in small:
        up.add(message)

    def unreliably(queue):
        taken = [each for each in queue for _ in range(random.choice((0, 1, 1, 1, 2)))]
        queue[:] = taken[::5]
        return taken

    for now_ms in range(0, 30_000, 50):
        up.flush(now_ms)
        for frame in unreliably(frames):
            arrived.append(down.receive(link.unpack_frame(frame)))
        receipts.append(pack_known(down.receipt))
        down.receipt.has_gap = False
        for receipt in unreliably(receipts):
            up.on_receipt(link.unpack_receipt(receipt), now_ms)

    assert sorted(filter(None, arrived), key=large.__contains__) == small + large
    assert arrived.index(small[-1]) < arrived.index(large[-1]) and not up.unconfirmed


@pytest.mark.parametrize("section_bytes", [1, 40, 100, 10_000])
def test_sections_restore_their_request(monkeypatch, section_bytes):
    monkeypatch.setattr(messages, "SECTION_BYTES", section_bytes)
    request = CommandRequest([[b"w" * size] * (1 + size % 7) for size in range(20)], 3, watched={"a": 1}, number=5)

    joined, *rest = request.sections()
    for section in rest:
        assert joined.following is not Following.NOTHING
        joined.extend(section)

    assert joined == request
