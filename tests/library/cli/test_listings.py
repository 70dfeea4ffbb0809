"""Tests that lists are complete in a pipe, short on a terminal, and printed page by page."""

import json
import os
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from mufakat_cli.connection import Cluster
from mufakat_cli.errors import NoCluster
from mufakat_cli.listings import print_pages
from mufakat_cli.output import print_table
from mufakat_cli.queue.commands import STATES
from tests.library.adapters import MUFAKAT

#: More rows than a terminal gets, and more than a page of `peek` or `schedules` has.
COUNT = 120
NAME = "listed"
#: A command -> the field of its rows, and their number on a terminal.
LISTS = {
    f"cache lines --prefix {NAME}": ("lines", 100),
    f"lock list --prefix {NAME}": ("locks", 100),
    f"queue schedules --prefix {NAME}": ("schedules", 100),
    f"queue list --prefix {NAME}-": ("queues", 100),
    f"queue peek {NAME}": ("messages", 10),
    f"queue exceptions {NAME}": ("exceptions", 100),
}


@pytest.fixture(scope="module")
def filled(node: str) -> Iterator[None]:
    """Gives each list `COUNT` rows that contain `NAME`."""
    names = [f"{NAME}-{number}" for number in range(COUNT)]
    with Cluster((node,), None) as cluster:
        for name in names:
            cluster.ask("cache.put", key=name, val=1)
            cluster.ask("lock.acquire", key=name, client_id="owner")
            cluster.ask("queue.schedule", name=name, queue=name, payload=1, every=86_400)
            cluster.ask("queue.push", queue=name, payload=1)
            cluster.ask("queue.push", queue=NAME, payload=name)
            cluster.ask("queue.config", queue=NAME, group=name, concurrency=2)
        yield
        # Other tests share the node.
        for name in names:
            cluster.ask("cache.delete", key=name)
            cluster.ask("lock.release", key=name, client_id="owner")
            cluster.ask("queue.unschedule", name=name)
        for name in (NAME, *names):
            cluster.ask("queue.delete", queue=name)


@pytest.mark.long
@pytest.mark.parametrize("command", LISTS)
def test_pipe_gets_all_rows_unless_the_user_gives_a_limit(cli, filled, monkeypatch, command):
    monkeypatch.setattr("mufakat_cli.connection.PAGE_MAX", 50)
    words, (rows, _) = command.split(), LISTS[command]

    table, document = cli(*words).stdout.splitlines(), json.loads(cli(*words, "--json").stdout)
    limited = json.loads(cli(*words, "--json", "--limit", "110").stdout)

    assert (1 + COUNT, COUNT) == (len(table), len({line for line in table if NAME in line}))
    assert (True, COUNT, None) == (document["ok"], len(document[rows]), document["next"])
    assert 110 == len(limited[rows])
    assert 1 + COUNT - 110 == cli(*words, "--after", limited["next"]).stdout.count("\n")


@pytest.mark.long
@pytest.mark.parametrize("command", LISTS)
def test_terminal_gets_the_first_rows_and_a_note(cli, filled, monkeypatch, command):
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True, raising=False)
    monkeypatch.setenv("COLUMNS", "200")

    result = cli(*command.split())

    assert 1 + LISTS[command][1] == result.stdout.count("\n")
    assert "More rows are available: --after" in result.stderr


@pytest.mark.long
@pytest.mark.parametrize("sort", [*STATES, "dead_letters", "oldest", "running", "bytes"])
def test_whole_sorted_list_has_the_order_of_a_single_page(cli, filled, monkeypatch, sort):
    words = ["queue", "list", "--prefix", NAME, "--sort", sort, "--json"]
    single = json.loads(cli(*words).stdout)["queues"]
    monkeypatch.setattr("mufakat_cli.connection.PAGE_MAX", 50)

    paged = json.loads(cli(*words).stdout)["queues"]

    names = [[each["queue"] for each in rows] for rows in (single, paged)]
    assert 1 + COUNT == len(paged)
    # Each page measures its ages at its own time.
    assert sorted(names[0]) == sorted(names[1]) if sort == "oldest" else names[0] == names[1]


@pytest.mark.long
def test_sorted_list_has_each_row_once_although_counts_change_between_pages(cli, node, key, monkeypatch):
    names, read = [f"{key}-{number}" for number in range(4)], Cluster.read
    for name in names:
        cli("queue", "send", name, "1")

    def read_and_change(cluster: Cluster, *arguments: Any, **fields: Any) -> dict[str, Any]:
        page = read(cluster, *arguments, **fields)
        cluster.ask("queue.purge", queue=names[0])
        cluster.ask("queue.push", queue=names[-1], payload=1)
        return page

    monkeypatch.setattr("mufakat_cli.connection.PAGE_MAX", 2)
    monkeypatch.setattr(Cluster, "read", read_and_change)

    listed = json.loads(cli("queue", "list", "--prefix", key, "--sort", "ready", "--json").stdout)

    assert [names[3], names[1], names[2], names[0]] == [each["queue"] for each in listed["queues"]]


def test_whole_list_of_locks_with_waiters_omits_the_others(cli, monkeypatch):
    a, b, c = ({"key": key, "queue_length": length} for key, length in (("a", 1), ("b", 0), ("c", 2)))
    serve(monkeypatch, {"locks": [c], "next": "2.c"}, {"locks": [a, b], "next": "b"}, {"locks": [c], "next": None})

    assert [c, a] == json.loads(cli("lock", "list", "--sort", "waiting", "--json").stdout)["locks"]


@pytest.mark.long
@pytest.mark.parametrize("options", [[], ["--json"]])
def test_closed_pipe_ends_a_list_without_a_message(node, filled, options):
    reader, writer = os.pipe()
    os.close(reader)

    with open(writer, "w") as output:
        words = [MUFAKAT, "cache", "lines", "--node", node, *options]
        done = subprocess.run(words, stdout=output, stderr=subprocess.PIPE, check=False)

    assert (1, b"") == (done.returncode, done.stderr)


def show(pages: Any, *, is_json: bool = False) -> None:
    cluster = Cluster((), None)
    cluster.is_json = is_json
    print_pages(cluster, pages, "rows", lambda page: (("NAME", "COUNT", ""), page["rows"]))


@pytest.mark.parametrize("is_json", [False, True])
def test_each_page_is_printed_before_the_next_one_is_requested(capsys, is_json):
    printed = []

    def pages() -> Iterator[dict[str, Any]]:
        for name in ("first", "", "second"):
            yield {"ok": True, "rows": [[name, 1, ""]] if name else [], "next": name}
            printed.append(capsys.readouterr().out)

    show(pages(), is_json=is_json)

    assert "first" in printed[0] and not printed[1] and "second" in printed[2]


@pytest.mark.parametrize("rows", [[], [["日本語のキー", 1, "x"], ["a\nb", "-", ""], ["c", 1_000_000, "y z"]]])
def test_streamed_table_looks_like_other_tables(capsys, rows):
    print_table(("NAME", "COUNT", ""), rows)
    expected = capsys.readouterr().out

    show([{"rows": [], "next": "a"}, {"rows": rows, "next": None}])

    assert expected == capsys.readouterr().out


def test_failed_page_leaves_no_valid_document(capsys):
    def pages() -> Iterator[dict[str, Any]]:
        yield {"ok": True, "rows": [1], "next": "a"}
        raise NoCluster("No leader.")

    with pytest.raises(NoCluster):
        show(pages(), is_json=True)

    assert '{"ok": true, "rows": [1\n' == capsys.readouterr().out


def serve(monkeypatch: pytest.MonkeyPatch, *pages: dict[str, Any]) -> None:
    responses = iter(pages)
    monkeypatch.setattr(Cluster, "read", lambda *_, **__: {"next": None, "sharers": [], **next(responses)})


def test_column_of_a_later_page_gets_a_heading_and_stays(cli, monkeypatch):
    line = {"key": "k", "states": {}, "version": 1, "bytes": 1, "expires_in_s": None, "tags": []}
    kinds = ("string", "list", "string")
    serve(monkeypatch, *({"lines": [line | {"type": kind}], "next": "k"} for kind in kinds), {"lines": []})

    table = cli("cache", "lines").stdout.splitlines()

    assert ["VERSION", "1", "TYPE", "list", "string"] == [line.split()[1] for line in table]


def test_graph_joins_the_trees_of_all_pages_and_mentions_omissions(cli, monkeypatch):
    def page(key: str, holder: str, waiter: str, **fields: Any) -> dict[str, Any]:
        edges = [{"key": key, "owner": holder, "relation": "holds"}]
        edges += [{"key": key, "owner": waiter, "relation": "waits", "place": 1}]
        return {"nodes": [], "edges": edges, "deadlocks": [], **fields}

    serve(monkeypatch, page("a", "ben", "eve", next="a", left_out=True), page("b", "ada", "ben", left_out=False))

    *tree, last = [line.strip("└─ ") for line in cli("lock", "graph").stdout.splitlines()]

    assert ["ada holds b", "1. ben waits for it", "ben holds a", "1. eve waits for it"] == tree
    assert "are not shown" in last


def test_status_counts_the_holders_and_waiters_that_the_node_omits(cli, monkeypatch):
    holder = {"owner": "ada", "mode": "shared", "token": 1, "expires_in_s": None, "node": "node1"}
    serve(monkeypatch, {"held": True, "holders": [holder], "waiters": [], "holder_count": 3, "queue_length": 5})

    assert cli("lock", "status", "a").stdout.endswith("not shown: 7.\n")
