"""Tests the lag of a consumer group whose entries are removed before their delivery."""

import pytest

READ = "XREADGROUP", "GROUP", "g", "c", "COUNT", 1, "STREAMS", "x", ">"


@pytest.mark.parametrize(("kept", "expected"), [(0, [(1, 0), (1, 0)]), (2, [(1, 2), (9, 1)])])
async def test_trimmed_entries_do_not_count_as_lag(client, kept, expected):
    await client("XGROUP", "CREATE", "x", "g", 0, "MKSTREAM")
    await client.together(*(("XADD", "x", number, "a", 1) for number in range(1, 11)), READ)
    await client("XTRIM", "x", "MAXLEN", kept)

    (before,), _, (after,) = await client.together(("XINFO", "GROUPS", "x"), READ, ("XINFO", "GROUPS", "x"))

    # A group's last two fields are `entries-read` and `lag`.
    assert [(group[-3], group[-1]) for group in (before, after)] == expected
