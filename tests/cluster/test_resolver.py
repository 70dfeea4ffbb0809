"""Tests which cluster a command chooses, and its note if there are two. No test sends a request."""

import os
from dataclasses import replace
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from mufakat_cli.connection import Cluster, with_cluster
from mufakat_server.services.tools.launcher.home import UP, Home, Record, new_cluster
from mufakat_server.services.tools.launcher.resolver import remote_of

OTHER = "127.0.0.1:8001"


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Home:
    """The default home, with a cluster that is recorded as up on the ports 9001 to 9003."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("MUFAKAT_HOME", raising=False)
    monkeypatch.setenv("MUFAKAT_NODES", OTHER)
    home = Home.from_environ({})
    home.keep(replace(new_cluster(), record=Record("local", "combined", 1_000), state=UP))
    return home


@click.command()
@with_cluster
def client_command(cluster: Cluster) -> None:
    click.echo(cluster.connection_info.addresses[0])


@pytest.mark.parametrize("variable", [None, "~/.mufakat"])
def test_client_command_prefers_the_variable_and_says_so(home, variable):
    done = CliRunner().invoke(client_command, env={"MUFAKAT_HOME": variable, "HOME": str(home.root.parent)})

    assert done.stdout == f"http://{OTHER}\n"
    assert done.stderr == (
        f"Note: this command uses the nodes in MUFAKAT_NODES, although a local cluster is up in {home.root}.\n"
    )


@pytest.mark.parametrize("restores", [False, True])
@pytest.mark.parametrize("nodes", [OTHER, "elsewhere:9001", f"localhost:9001,{OTHER}", "[not an address"])
def test_admin_command_prefers_the_local_cluster_and_says_so(home, capsys, nodes, restores):
    assert remote_of(home, {"MUFAKAT_NODES": nodes}, restores=restores) == []

    note = f"Note: this command uses the local cluster in {home.root}, and ignores MUFAKAT_NODES.\n"
    assert capsys.readouterr() == ("", note)


@pytest.mark.parametrize("case", ["same cluster", "option", "down"])
def test_no_note_without_a_choice(home, monkeypatch, capsys, case):
    given = OTHER if case == "option" else ""
    if case == "same cluster":
        monkeypatch.setenv("MUFAKAT_NODES", "http://localhost:9001/,127.0.0.1:9003")
    if case == "down":
        home.mark_down()

    done = CliRunner().invoke(client_command, ["--node", given] if given else [])
    remote_of(home, os.environ, given)

    assert (done.exit_code, done.stderr, capsys.readouterr().err) == (0, "", "")


def test_damaged_local_cluster_does_not_stop_a_client_command(home):
    home.cluster_path.write_text("damaged")

    assert CliRunner().invoke(client_command).output == f"http://{OTHER}\n"


@pytest.mark.parametrize(
    ("has_local", "nodes", "cluster", "backup", "restore"),
    [
        (True, "a:1", "n=b:1", "a:1", ""),
        (True, "", "n=b:1", "", ""),
        (False, "a:1", "", "a:1", ""),
        (False, "a:1", "n=b:1", "a:1", "a:1"),
        (False, "", "n=b:1", "b:1", "b:1"),
    ],
)
def test_order_of_the_variables_if_no_local_cluster_is_up(home, has_local, nodes, cluster, backup, restore):
    (home.mark_down if has_local else home.forget)()
    environ = {"MUFAKAT_NODES": nodes, "MUFAKAT_CLUSTER": cluster}

    found = [",".join(map(str, remote_of(home, environ, restores=each))) for each in (False, True)]

    assert found == [backup, restore]
