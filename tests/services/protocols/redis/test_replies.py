"""Tests the encoding of large replies."""

import pytest

from mufakat_server.services.protocols.redis.resp.replies import PIECE_BYTES, Encoded, Pairs, encode, encode_in_pieces

LARGE = bytes(range(256)) * 4_000
BULK = b"$1024000\r\n%b\r\n" % LARGE
CASES = {
    "string": (LARGE, BULK),
    "nested": ([1, {b"a": [LARGE, []]}, None], b"*3\r\n:1\r\n*2\r\n$1\r\na\r\n*2\r\n%b*0\r\n$-1\r\n" % BULK),
    "pairs": (Pairs([(b"a", 1.5)] * 50_000), b"*100000\r\n" + b"$1\r\na\r\n$3\r\n1.5\r\n" * 50_000),
    "encoded": ([Encoded([BULK[:9], BULK[9:]]), bytearray(BULK)], b"*2\r\n" + 2 * BULK),
}


@pytest.mark.parametrize("name", CASES)
def test_a_large_reply_is_encoded_in_pieces_of_bounded_size(name):
    reply, expected = CASES[name]

    pieces = list(encode_in_pieces(reply, 2))

    assert b"".join(pieces) == encode(reply, 2) == expected
    assert min(map(len, pieces[:-1])) >= PIECE_BYTES
    assert max(map(len, pieces)) <= 2 * PIECE_BYTES


def test_a_double_has_the_notation_of_redis_7_4():
    recorded = b"""
        0.1 0.30000000000000004 1234.00000001 123456789012.5 0.0012345 0.0001 0.000001 1e-7 1.234e-5 5e-324 -0 inf
        1.23456789012345e-4 1.2345678901234567e+4 1000000000000000000 4611686018427387904 5e+18 9223372036854776000
        1.5e+22 123456789012345690000000 1e+100 -inf
    """.split()

    assert [encode(float(text), 3) for text in recorded] == [b",%b\r\n" % text for text in recorded]
