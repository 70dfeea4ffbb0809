"""Tests the list of client connections, and the button that closes one."""

import socket

import pytest
import redis
from playwright.sync_api import expect

from tests.browser.tools import check_on_all_screens, edit_bodies, error_of, replace_responses
from tests.redis_clients.work import redis_ports

pytestmark = [pytest.mark.cluster, pytest.mark.long]

#: A client name that would be an element if the page treated it as HTML.
NAME = "<b>billing"


def test_connection_at_another_node_is_found_and_closed(page, site):
    with socket.create_connection(("127.0.0.1", redis_ports(site)["cache2"]), timeout=10) as client:
        client.sendall(f"CLIENT SETNAME {NAME}\r\n".encode())
        assert client.recv(100) == b"+OK\r\n"
        address = "{}:{}".format(*client.getsockname())
        page.goto("/#/admin?show=connections")

        page.get_by_label("Client, protocol or user contains").fill("BILLING")
        # The search applies after a pause, and then clears the status line. The only row may be there before that.
        page.wait_for_url(lambda url: url.endswith("text=BILLING"))

        row = page.locator("tbody tr")
        expect(row).to_have_count(1)
        for shown in (address, NAME, "cache2", "redis"):
            expect(row).to_contain_text(shown)
        row.get_by_role("button", name="Close").click()
        page.get_by_role("button", name="Close connection").click()
        expect(page.get_by_role("status")).to_have_text(f"The connection from {address} is closed.")
        expect(row).to_have_count(0)
        assert client.recv(100) == b""


@pytest.mark.nightly
def test_nodes_that_fail_are_named_and_the_others_are_listed(page, site):
    busy = error_of("overloaded")
    replace_responses(page, lambda node, name, _: busy if (node, name) == ("node2", "admin.connections") else None)
    with redis.Redis("127.0.0.1", redis_ports(site)["cache1"], client_name=NAME) as client:
        client.ping()
        page.goto("/#/admin?show=connections")

        expect(page.get_by_role("alert")).to_contain_text("connections of node2 are not shown. The node is too busy")
        expect(page.get_by_text(NAME)).to_be_visible()
        check_on_all_screens(page)
        page.get_by_role("button", name="Close").first.click()
        check_on_all_screens(page)
        page.get_by_role("button", name="Cancel").click()
        page.get_by_role("combobox", name="Node").select_option("queue1")
        expect(page.get_by_text(NAME)).to_be_hidden()
        expect(page.get_by_role("alert")).to_be_hidden()


@pytest.mark.nightly
def test_connections_of_web_pages_are_hidden_until_they_are_switched_on(page, site):
    def with_users(body: dict) -> None:
        for each in body.get("connections", ()):
            each["user"] = "team-a"

    edit_bodies(page, with_users)
    with redis.Redis("127.0.0.1", redis_ports(site)["cache1"], client_name=NAME) as client:
        client.ping()
        page.goto("/#/admin?show=connections")
        row, of_pages = page.get_by_role("row").filter(has_text=NAME), page.get_by_text("relayed for 127.0.0.1")

        expect(row).to_be_visible()
        expect(of_pages.or_(page.get_by_text("web browser"))).to_have_count(0)
        page.get_by_label("Show web pages").click()
        expect(of_pages.first).to_be_visible()
        row.get_by_role("button", name="Close").click()
        expect(page.get_by_role("dialog")).to_contain_text("of the user team-a.")
