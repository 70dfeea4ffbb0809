"""Tests `mufakat backup` with failing groups and redirected output. A fake node serves the backups."""

import gzip
import json
import os
import pty
from concurrent.futures import ThreadPoolExecutor
from contextlib import redirect_stderr, redirect_stdout
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from urllib.parse import parse_qs, urlsplit

import pytest

from mufakat_server.common.settings.parsers import GROUPS
from mufakat_server.raft.admission.group_identity import founded_group_id, restored_group_id
from mufakat_server.services.cli.main import main
from mufakat_server.services.tools.launcher.printing import warn
from mufakat_server.services.tools.launcher.recovery import backups
from mufakat_server.services.tools.launcher.recovery.backup_archive import verify_all
from mufakat_server.services.tools.launcher.recovery.backup_output import standard_output
from tests.services.backups import archive_of, backup_of
from tests.services.tools.commands import run, told

NO_QUORUM = (503, b'{"detail": "No majority."}')


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        node, url = self.server, urlsplit(self.path)
        if url.path == "/admin/backup":
            self.respond(*node.backups[parse_qs(url.query)["group"][0]])
        else:
            status = {"id": "n", "not_ready": dict.fromkeys(node.backups, ""), "initial_members": {"n": node.address}}
            self.respond(200, json.dumps({"groups": {}, **status, **node.status}).encode())

    def do_POST(self):
        self.server.posted.append(self.rfile.read(int(self.headers["Content-Length"])))
        self.respond(200, b"{}")

    def respond(self, status, body):
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def node():
    with HTTPServer(("127.0.0.1", 0), Handler) as node:
        node.address, node.posted, node.status = f"127.0.0.1:{node.server_port}", [], {}
        node.backups = {group: (200, backup_of(group)) for group in GROUPS}
        Thread(target=node.serve_forever, args=(0.01,)).start()
        yield node
        node.shutdown()


def groups_in(file):
    return [each.head.group for each in verify_all(file)]


def back_up_to(output, node, *options):
    with redirect_stdout(output):
        return main(["backup", "--node", node.address, *options, "-"], standalone_mode=False) or 0


@pytest.mark.parametrize("failure", ["no majority", "no node", "not advertised", "interrupted"])
def test_other_groups_are_saved_under_another_name(node, tmp_path, failure):
    file = tmp_path / "a.zip"
    file.write_bytes(b"yesterday")
    _, whole = node.backups.pop("queue")
    node.status = {} if failure == "not advertised" else {"site": {"queue": []}}
    if failure in ("no majority", "interrupted"):
        node.backups["queue"] = NO_QUORUM if failure == "no majority" else (200, whole[:-1])

    result = run("backup", "--node", node.address, file)

    assert result.exit_code == 1 and "a.zip.without-queue has only lock and cache" in told(result)
    assert ("--without queue" in told(result)) == (failure == "not advertised")
    assert groups_in(tmp_path / "a.zip.without-queue") == ["lock", "cache"]
    assert (file.read_bytes(), node.posted, len(os.listdir(tmp_path))) == (b"yesterday", [], 2)


def test_incomplete_backups_do_not_count_and_do_not_accumulate(node, tmp_path):
    good = tmp_path / "mufakat-20200101T000000Z.zip"
    good.write_bytes(archive_of())

    for down in (["lock", "cache"], ["lock", "cache"], GROUPS):
        node.backups |= dict.fromkeys(down, NO_QUORUM)
        assert told(run("backup", "--node", node.address, "--keep", "1", tmp_path)).count("No majority") == len(down)

    assert sorted(os.listdir(tmp_path)) == [good.name, "mufakat-latest.zip.without-cache-lock"]
    assert good.name in told(run("verify-backup", tmp_path))


@pytest.mark.parametrize(("empty", "code"), [(["lock"], 3), ([], 0)])
def test_ambiguous_folder_stops_only_a_restore_that_would_send_data(node, tmp_path, empty, code):
    """The restore job of the Helm chart may run again after the cluster has data."""
    node.status = {"empty": empty}
    for year in (2020, 2021):
        data = archive_of(["lock"], backup=lambda group: backup_of(group, founded_group_id()))
        (tmp_path / f"mufakat-{year}0101T000000Z.zip").write_bytes(data)

    assert (run("restore", "--if-empty", "--node", node.address, tmp_path).exit_code, node.posted) == (code, [])


@pytest.mark.parametrize("mode", ["w", "a"])
@pytest.mark.parametrize("has_stderr", [True, False], ids=["2>&1", "2>&-"])
def test_redirected_backup_is_intact_despite_a_message(node, tmp_path, monkeypatch, mode, has_stderr):
    monkeypatch.setattr(backups._Source, "record", lambda *_: warn("a message"))

    with open(tmp_path / "a.zip", mode) as output, redirect_stderr(output if has_stderr else None):
        assert back_up_to(output, node) == 0

    assert groups_in(tmp_path / "a.zip") == [*GROUPS]


def test_missing_group_fails_unless_an_option_omits_it(node, tmp_path):
    del node.backups["queue"]

    with open(tmp_path / "a.zip", "w") as output:
        assert (back_up_to(output, node), back_up_to(output, node, "--without", "queue")) == (1, 0)
    kept = run("backup", "--node", node.address, "--without", "queue", "--keep", "1", tmp_path)

    assert kept.exit_code == 0
    assert [groups_in(file) for file in tmp_path.iterdir()] == [["lock", "cache"]] * 2


@pytest.mark.parametrize("options", [[], ["--group", "lock"]])
@pytest.mark.parametrize("origin", ["same", "restored from the file", "restored from another file", "started empty"])
def test_file_is_replaced_only_by_a_group_that_continues_it(node, tmp_path, options, origin):
    file = tmp_path / "a.zip"
    assert run("backup", "--node", node.address, *options, file).exit_code == 0
    before, lock = file.read_bytes(), verify_all(file)[0]
    group_id, is_kept = {
        "same": (lock.meta.configuration.group_id, False),
        "restored from the file": (restored_group_id(lock.checksum), False),
        "restored from another file": (restored_group_id(lock.checksum ^ 1), True),
        "started empty": (founded_group_id(), True),
    }[origin]
    node.backups["lock"] = (200, backup_of("lock", group_id, index=100))
    node.posted.clear()

    result = run("backup", "--node", node.address, *options, file)

    assert (result.exit_code, file.read_bytes() == before) == (3 if is_kept else 0, is_kept)
    assert ("earlier group identity of `lock`" in told(result), not node.posted) == (is_kept, is_kept)
    assert os.listdir(tmp_path) == [file.name]


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (archive_of(), "also has cache, queue"),
        (backup_of("queue"), "also has queue"),
        (gzip.compress(backup_of("lock")), "cannot be read"),
        (archive_of()[:-1], "cannot be read"),
        (b"", ""),
    ],
    ids=["more groups", "another group", "compressed", "damaged", "empty"],
)
def test_file_with_other_data_stays(node, tmp_path, content, problem):
    file = tmp_path / "a.zip"
    file.write_bytes(content)

    result = run("backup", "--node", node.address, "--group", "lock", file)

    assert (result.exit_code, file.read_bytes()) == ((3, content) if problem else (0, backup_of("lock")))
    assert problem in told(result)


@pytest.mark.parametrize("mode", ["a", "r+"])
def test_file_with_content_is_left_alone(node, tmp_path, mode):
    (tmp_path / "a.zip").write_text("yesterday")

    with open(tmp_path / "a.zip", mode) as output:
        assert back_up_to(output, node) == 2

    assert (tmp_path / "a.zip").read_text() == "yesterday"


def test_terminal_and_closed_output_are_rejected(node):
    controller, terminal = pty.openpty()
    with open(controller), open(terminal, "w") as output:
        assert back_up_to(output, node) == back_up_to(None, node) == 2


def test_closed_pipe_is_reported_and_no_backup_is_recorded(node, capfd):
    reader, writer = os.pipe()
    os.close(reader)

    with open(writer, "w") as output:
        assert (back_up_to(output, node), node.posted) == (1, [])

    assert "incomplete: broken pipe" in capfd.readouterr().err


def test_pipe_that_accepts_only_a_part_of_each_write_gets_all_bytes():
    data, (reader, writer) = os.urandom(1 << 20), os.pipe()
    os.set_blocking(writer, False)

    with open(reader, "rb") as source, ThreadPoolExecutor() as pool:
        received = pool.submit(source.read)
        with open(writer, "w") as pipe, redirect_stdout(pipe), standard_output() as output:
            output.write(data)

        assert received.result() == data


@pytest.mark.parametrize("gap", [slice(0, None), slice(70, None), slice(-1, None), slice(200, 201)])
def test_response_that_lacks_bytes_fails_also_on_standard_output(node, tmp_path, gap):
    body = bytearray(backup_of("lock"))
    del body[gap]
    node.backups["lock"] = (200, body)

    with open(tmp_path / "lock.backup", "w") as output:
        assert back_up_to(output, node, "--group", "lock") == 1
