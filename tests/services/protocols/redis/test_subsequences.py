"""Tests `LCS` against the plain table of lengths, and at its limit."""

from random import Random

from mufakat_server.services.protocols.redis.commands import subsequences


def by_table(first, second):
    table = [[b""] * (len(second) + 1)]
    for byte in first:
        above, row = table[-1], [b""]
        for column, other in enumerate(second):
            row.append(above[column] + bytes([byte]) if byte == other else max(row[-1], above[column + 1], key=len))
        table.append(row)
    return table[-1][-1]


async def test_the_subsequence_is_that_of_the_plain_table(client, monkeypatch):
    monkeypatch.setattr(subsequences, "_PIECE_BYTES", 16)
    random = Random(0)
    for _ in range(60):
        first, second = (bytes(random.choices(b"ab\0\xff", k=random.randrange(40))) for _ in range(2))
        await client("MSET", "a", first, "b", second)

        assert await client("LCS", "a", "b") == by_table(first, second)


async def test_the_options_select_the_length_or_the_matches(client):
    await client("MSET", "a", "ohmytext", "b", "mynewtext")

    assert await client("LCS", "a", "b", "LEN") == 6
    assert await client("LCS", "a", "b", "IDX") == [b"matches", [[[4, 7], [5, 8]], [[2, 3], [0, 1]]], b"len", 6]
    assert (await client("LCS", "a", "b", "IDX", "MINMATCHLEN", 3, "WITHMATCHLEN"))[1] == [[[4, 7], [5, 8], 4]]


async def test_the_product_of_the_lengths_is_limited_as_in_redis(client):
    await client("MSET", "a", "x" * 11_584, "b", "x" * 11_585)

    assert await client("LCS", "a", "a", "LEN") == 11_584
    assert (await client("LCS", "b", "b")).startswith("ERR Insufficient memory")
