"""Tests that suggested commands have the user's syntax, and that they work."""

import re
import socket
import subprocess
import sys

import pytest
from click.testing import CliRunner

from mufakat_cli import doctor
from mufakat_cli.advice import CALLER_VARIABLE, advice, assignment, command_line, suggest
from mufakat_cli.commands import DATA
from mufakat_cli.findings.queues import DEAD_LETTERS_MANY
from mufakat_cli.queue.limits import held_back
from tests.cluster.doc_runner import shell_for_make
from tests.cluster.tools import ROOT, free_port_offset, mufakat
from tests.library.cli.node_answers import AWAY, findings_of

COMBINED = "docker compose -f docker-compose.combined.yml"


@pytest.mark.parametrize(
    ("caller", "written", "shown"),
    [
        ("", "mufakat up --port-offset 1000", "env/bin/mufakat up --port-offset 1000"),
        ("", "--force", "--force"),
        ("make", "mufakat up --port-offset 1000", "make up PORT_OFFSET=1000"),
        ("make", "--port-offset", "PORT_OFFSET=..."),
        ("make", "--force", "FORCE=1"),
        ("make", "mufakat logs node2", "make logs NODE=node2"),
        ("make", "mufakat logs node2 node3", "env/bin/mufakat logs node2 node3"),
        ("make", "mufakat down --wipe", "env/bin/mufakat down --wipe"),
        ("make", "mufakat start node2", "make start NODE=node2"),
        ("docker compose", "mufakat start node2", "docker compose start node2"),
        (COMBINED, "mufakat queue redrive jobs", f"{COMBINED} exec node3 mufakat queue redrive jobs"),
    ],
)
def test_advice_has_the_syntax_of_the_caller(monkeypatch, caller, written, shown):
    monkeypatch.setattr(sys, "argv", ["env/bin/mufakat"])
    monkeypatch.setenv(CALLER_VARIABLE, caller)
    monkeypatch.setenv("MUFAKAT_NODE_ID", "node3")

    assert f"Try `{shown}`." == advice(f"Try `{written}`.")


@pytest.mark.parametrize(
    "arguments",
    [
        "up --topology combined --mode local --port-offset 1000",
        "down",
        "status",
        "logs node2",
        "start node2",
        "kill-leader --group queue --force",
        "scale --group cache 5",
    ],
)
def test_suggested_make_command_runs_the_written_command(monkeypatch, arguments):
    monkeypatch.setenv(CALLER_VARIABLE, "make")

    suggested = command_line(arguments).split()
    assert suggested[0] == "make"
    recipe = subprocess.check_output([*suggested, "--dry-run", "--no-print-directory"], cwd=ROOT, text=True)

    words = recipe.rpartition("/mufakat ")[2].split()
    assert arguments.split() == [word for word in words if word not in ("\\", "--follow")]


@pytest.mark.parametrize("name", ["my jobs", "mufakat up", "a` or `mufakat down"])
def test_names_in_errors_and_findings_are_not_rewritten(monkeypatch, capsys, name):
    monkeypatch.setenv(CALLER_VARIABLE, "docker compose")
    monkeypatch.setenv("MUFAKAT_NODE_ID", "node3")
    queue = {"queue": name, "ready": 0, "in_flight": 0, "delayed": 0, "bytes": 0, "dead": DEAD_LETTERS_MANY}
    monkeypatch.setattr(doctor, "_check_cluster", lambda _: (findings_of({}, {}, [queue], [], []), ""))

    held_back({"queue": name, "ready": 1, "settings": {"paused": True}}).show()
    error, finding = capsys.readouterr().err, CliRunner().invoke(DATA, ["doctor"]).output

    assert error.startswith(f"`{name}` is paused") and "`docker compose exec node3 mufakat queue resume`" in error
    assert f"The queue `{name}` has" in finding and f"mufakat queue redrive '{name}'`" in finding
    assert f"`docker compose exec node3 mufakat lock status '{name}'`" == suggest("lock", "status", name)


def test_library_alone_advises_no_command_that_it_lacks(monkeypatch):
    monkeypatch.setattr("importlib.metadata.entry_points", lambda **_: [])
    away = findings_of({"n1": AWAY}, {}, [], [], ["lock"])

    lost = CliRunner().invoke(DATA, ["cache", "get", "k"], env={"MUFAKAT_NODES": None})
    monkeypatch.setattr(doctor, "_check_cluster", lambda _: (away, ""))
    found = CliRunner().invoke(DATA, ["doctor"])

    assert lost.output.startswith("Specify the address of a node: --node") and "`mufakat" not in lost.output
    assert "mufakat up" not in found.output
    assert found.output.endswith("on the nodes' host, which has the server package: start.\n")


def test_invalid_value_is_reported_with_its_make_variable(surroundings, monkeypatch):
    monkeypatch.setenv(CALLER_VARIABLE, "make")

    result = mufakat(surroundings.home, "up", "--port-offset", "x")

    assert result.exit_code == 2
    assert result.output == "Invalid value for PORT_OFFSET: 'x' is not a valid integer. See `make help`.\n"


def test_variable_is_set_in_the_syntax_of_the_platform():
    assert assignment("CA", r"C:\Ana's\ca.pem", "win32") == r"$env:CA = 'C:\Ana''s\ca.pem'"
    assert assignment("CA", "my certs/ca.pem", "linux") == "export CA='my certs/ca.pem'"


@pytest.mark.nightly
@pytest.mark.cluster
def test_advice_of_make_up_for_a_busy_port_starts_the_cluster(tmp_path):
    offset = free_port_offset("combined")

    with socket.create_server(("127.0.0.1", 8002 + offset)), shell_for_make(tmp_path, offset) as shell:
        (suggested,) = re.findall("`(.+?)`", shell.type("! make up"))
        printed = shell.type(f"unset TOPOLOGY MODE PORT_OFFSET; {suggested}")

    assert suggested.startswith("make up TOPOLOGY=combined MODE=local PORT_OFFSET=")
    assert "All 3 nodes are ready" in printed and "  make kill-leader GROUP=lock\n" in printed
