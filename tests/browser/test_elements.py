"""Tests the tables of Redis collections."""

import pytest
import redis
from playwright.sync_api import expect

from tests.browser.tools import SCRIPT, check_on_all_screens
from tests.redis_clients.work import redis_ports

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture
def client(site):
    with redis.Redis("127.0.0.1", redis_ports(site)["cache1"]) as client:
        yield client
        client.delete("table", "table-2")


def cells(page):
    return page.get_by_role("table", name="Elements").locator("tr.expanding > :not(.control)")


def click(page, name):
    page.get_by_role("button", name=name, exact=True).click()


@pytest.mark.nightly
def test_list_is_paged_from_either_end_and_from_any_row(page, client):
    client.rpush("table", *(f"job-{number}" for number in range(2500)))
    client.rpush("table-2", "first", "last")
    page.goto("/#/cache?key=table&prefix=table")
    value = cells(page).nth(1)

    for button, number in (("Next", 50), ("From the end", 2499), ("Next", 2449), ("Previous", 2499)):
        click(page, button)
        expect(value).to_have_text(f"job-{number}")
    page.get_by_role("searchbox", name="Row").fill("x")
    expect(page.get_by_text("The row must be a whole number")).to_be_visible()
    page.get_by_role("searchbox", name="Row").fill("1,200")
    expect(page.get_by_text("Rows 1,200 to 1,249 from the end.")).to_be_visible()
    page.reload()
    expect(value).to_have_text("job-1300")
    page.get_by_role("link", name="table-2").click()
    expect(value).to_have_text("first")


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (("HSET", "photo", b"\xff\0a", "bio", "one\ntwo"), ["bio", "one ↵ two", "photo", r"binary \xff\x00a"]),
        (("SADD", SCRIPT, ""), ["empty", SCRIPT]),
        (("ZADD", "inf", "top", 0, "zero", -1.5, "low"), ["-1.5", "low", "0", "zero", "inf", "top"]),
        (("XADD", "1798400000000-0", "to", "Arya", "to", "Budi"), ["1798400000000-0", "to=Arya to=Budi"]),
    ],
    ids=["hash", "set", "zset", "stream"],
)
def test_each_type_has_its_columns(page, client, words, expected):
    client.execute_command(words[0], "table", *words[1:])
    page.goto("/#/cache?key=table")

    expect(cells(page)).to_have_text(expected)
    cells(page).first.click()
    expect(page.locator("pre").first).to_be_visible()
    check_on_all_screens(page)


@pytest.mark.nightly
def test_huge_element_is_read_to_its_end(page, client):
    client.rpush("table", "small", "a line\n" * 50_000 + "the end")
    page.goto("/#/cache?key=table&reverse=1")

    click(page, "Details of element 1")
    click(page, "Next part")

    expect(page.locator("pre")).to_contain_text("the end")
    expect(page.get_by_role("button", name="Next part")).to_be_disabled()


@pytest.mark.nightly
def test_open_page_follows_a_collection_that_shrinks_vanishes_and_becomes_a_string(page, client):
    client.rpush("table", *range(60))
    page.goto("/#/cache?key=table")
    click(page, "Next")

    client.ltrim("table", 0, 0)
    expect(page.get_by_text("This page is beyond the last row.")).to_be_visible()
    click(page, "Previous")
    expect(cells(page)).to_have_text(["0", "0"])
    client.delete("table")
    expect(page.get_by_text("absent")).to_be_visible()
    client.set("table", "text")
    expect(page.locator("pre")).to_have_text('"text"')
