"""Tests `/cache/elements`, which reads a collection in pages."""

import json
from base64 import b64decode
from collections import defaultdict
from urllib.parse import urlencode

import pytest

from mufakat_server.services.cache.bodies import ElementsQuery
from mufakat_server.services.cache.elements import PAGE_BYTES_MAX, elements_of
from mufakat_server.services.cache.replicated import collection, collection_leaves

#: For each type: the commands that add and remove element number `n`, which contains `text`.
COMMANDS = {
    "hash": lambda n, text: (("HSET", "k", text, n), ("HDEL", "k", text)),
    "list": lambda n, text: (("RPUSH", "k", text), ("LREM", "k", 1, text)),
    "set": lambda n, text: (("SADD", "k", text), ("SREM", "k", text)),
    "zset": lambda n, text: (("ZADD", "k", n, text), ("ZREM", "k", text)),
    "stream": lambda n, text: (("XADD", "k", f"{n}-1", text, n), ("XDEL", "k", f"{n}-1")),
}
DIRECTIONS = pytest.mark.parametrize("reverse", ["false", "true"])


@pytest.fixture
def read(redis):
    async def read(key="k", status=200, **query):
        given = {name: value for name, value in query.items() if value is not None}
        return await redis.cluster.get(f"/cache/elements?{urlencode({'key': key, **given})}", "node2", status=status)

    return read


async def add(client, kind, numbers, padding=""):
    await client.together(*(COMMANDS[kind](n, f"{padding}{n}")[0] for n in numbers))


async def pages_of(read, cursor=None, **query):
    pages = [await read(cursor=cursor, **query)]
    while pages[-1]["next"]:
        pages.append(await read(cursor=pages[-1]["next"], **query))
    return pages


def numbers_in(*pages):
    return [int(element["strings"][0]) for page in pages for element in page["elements"]]


@pytest.mark.parametrize("kind", COMMANDS)
async def test_pages_have_every_element_once_from_either_end(client, read, kind):
    await add(client, kind, range(150))

    forward, backward = await pages_of(read, limit=40), await pages_of(read, limit=40, reverse="true")

    numbers = numbers_in(*forward)
    assert (sorted(numbers) if kind in ("hash", "set") else numbers) == [*range(150)]
    assert numbers_in(*backward) == numbers[::-1]
    assert {(page["type"], page["length"]) for page in forward} == {(kind, 150)}
    for pages in (forward, backward):
        assert [page["previous"] for page in pages] == [None, *(page["elements"][0]["cursor"] for page in pages[:-1])]
    assert [each["index"] for each in (await read(skip=148, reverse="true"))["elements"]] == [1, 0]
    assert (await read(skip=2**63 - 1))["elements"] == []


@pytest.mark.long
@DIRECTIONS
@pytest.mark.parametrize("padding", ["", "0" * 300], ids=["short", "long"])
@pytest.mark.parametrize("kind", ["hash", "set", "zset", "stream"])
async def test_changes_between_pages_neither_skip_nor_repeat_other_elements(client, read, kind, padding, reverse):
    """The cursor's own element is removed, and the small hash becomes a large one."""
    await add(client, kind, range(30), padding)
    numbers = numbers_in(await read(reverse=reverse))
    first = await read(limit=10, reverse=reverse)

    await client.together(*(COMMANDS[kind](n, f"{padding}{n}")[1] for n in numbers[5:11]))
    await add(client, kind, range(30, 160), padding)

    assert [n for n in numbers_in(*await pages_of(read, first["next"], reverse=reverse)) if n < 30] == numbers[11:]


@pytest.mark.parametrize(("reverse", "push", "expected"), [("false", "RPUSH", [2, 3]), ("true", "LPUSH", [2, 1])])
async def test_push_at_the_far_end_does_not_shift_the_pages_of_a_list(client, read, reverse, push, expected):
    await add(client, "list", range(5))
    first = await read(limit=2, reverse=reverse)

    await client(push, "k", 9)

    assert numbers_in(await read(limit=2, reverse=reverse, cursor=first["next"])) == expected


@pytest.mark.long
@DIRECTIONS
async def test_members_that_differ_only_beyond_the_cursor_are_all_reached(client, read, reverse):
    await client.together(*(("ZADD", "k", "-inf", f"{n:01000}") for n in range(9)))

    pages = await pages_of(read, limit=2, reverse=reverse)

    assert numbers_in(*pages) == sorted(range(9), reverse=reverse == "true")
    assert pages[0]["elements"][0]["score"] == "-inf"


@pytest.mark.parametrize(
    ("command", "strings"),
    [
        (("RPUSH", "k"), [("a" + "😀" * 200_000).encode()]),
        (("SADD", "k"), [b"\x80" * 700_000]),
        (("HSET", "k"), [b"f" * 300_000, b"v" * 300_000]),
        (("XADD", "k", "1-1"), [b"same", b""] * 10_000),
    ],
)
async def test_huge_element_is_read_in_bounded_parts(client, read, command, strings):
    await client(*command, *strings)

    parts = (await read(limit=1000))["elements"]
    while parts[-1]["rest"]:
        parts += (await read(limit=1, cursor=parts[-1]["rest"]))["elements"]

    joined = defaultdict(bytes)
    for part in parts:
        assert len(json.dumps(part, ensure_ascii=False).encode()) < 1.4 * PAGE_BYTES_MAX
        for number, string in enumerate(part["strings"], part["first_string"]):
            joined[number] += b64decode(string["$bytes"]) if command[0] == "SADD" else string.encode()
    assert [*joined.values()] == strings


async def test_large_stream_entries_shorten_the_page(client, read):
    for n in range(5):
        await client("XADD", "k", f"{n}-1", n, "x" * 400_000)
    await client.together(("XGROUP", "CREATE", "k", "g", 0), ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "k", ">"))

    pages = await pages_of(read)

    assert [[each["id"] for each in page["elements"]] for page in pages] == [["0-1", "1-1"], ["2-1", "3-1"], ["4-1"]]
    assert await read(cursor=pages[2]["previous"]) == pages[1]


@DIRECTIONS
async def test_cursor_outlives_its_collection(client, read, reverse):
    await add(client, "list", range(9))
    query = {"cursor": (await read(limit=5, reverse=reverse))["next"], "reverse": reverse}

    await client("LTRIM", "k", 0, 0)
    beyond = await read(**query)
    assert (beyond["elements"], numbers_in(await read(cursor=beyond["previous"], reverse=reverse))) == ([], [0])
    await client("DEL", "k")
    assert await read(**query) == {"ok": False, "reason": "not_found"}
    await add(client, "stream", [7])
    assert numbers_in(await read(**query)) == [7]
    await client("XDEL", "k", "7-1")
    assert (await read(**query))["length"] == 0


async def test_strings_and_bitmaps_are_no_collections(client, read):
    await client.together(("SET", "s", 1), ("SETBIT", "b", 9, 1))

    assert [(await read(key))["reason"] for key in "sb"] == ["not_found"] * 2


async def test_stale_read_of_another_database_copies_nothing_to_the_node(redis, client, read):
    await client.together(("SELECT", 3), ("RPUSH", b"\xff", 1))
    before = await redis.cluster.get("/cache/lines", "node2")

    page = await read("\x103:%FF", stale_ok="true")

    assert (numbers_in(page), page["stale"]) == ([1], True)
    assert await redis.cluster.get("/cache/lines", "node2") == before


async def test_bad_field_is_named(read):
    for field, value in (("cursor", "7"), ("cursor", "set.f.0.0.0"), ("skip", -1), ("limit", 0), ("key", "")):
        assert field in (await read(status=400, **{field: value}))["detail"]


async def test_error_of_a_bad_cursor_says_what_to_do(read):
    assert "omit it for the first page" in (await read(status=400, cursor="0"))["detail"]


@pytest.mark.long
def test_page_of_a_million_elements_opens_few_leaves(monkeypatch):
    large = collection.Collection("list").splice(0, 0, [b""] * 10**6, [b"x"] * 10**6)
    opened, read = [], collection_leaves.NarrowLeaf.read
    monkeypatch.setattr(
        collection_leaves.NarrowLeaf, "read", lambda leaf, *span: opened.append(leaf) or read(leaf, *span)
    )

    page = elements_of(large, 1, ElementsQuery("k", skip=500_000))

    assert [each.index for each in page.elements] == [*range(500_000, 500_100)]
    assert len(opened) < 15
