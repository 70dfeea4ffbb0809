"""Tests the commands in the environment of a node, and the start of empty nodes from a backup."""

import pytest
from click.testing import CliRunner

from mufakat_server.services.cli.main import main
from mufakat_server.services.tools.launcher.commands import member_sets
from mufakat_server.services.tools.launcher.node_client import NodeClient
from mufakat_server.services.tools.launcher.recovery import sending
from mufakat_server.services.tools.launcher.recovery.restoring import verified
from mufakat_server.services.tools.launcher.resolver import clients_at
from tests.cluster.servers import Servers
from tests.cluster.tools import GROUPS, replicas_agree, wait_until
from tests.services.backups import backup_in

pytestmark = [pytest.mark.cluster, pytest.mark.long]

FIRST = ("n1", "n2", "n3")
#: Large enough for a payload file, and for several parts.
PAYLOAD = "x" * 3000


def members(servers, id="n1"):
    return {each["id"]: each["role"] for each in servers.ask(id, "/admin/members")["groups"]["lock"]["members"]}


def acquire(servers, id, key):
    return servers.ask(id, "/lock/acquire", {"key": key, "client_id": "me", "ttl": 600})["token"]


def test_commands_find_the_cluster_and_change_its_members(tmp_path, monkeypatch):
    with Servers(tmp_path, groups="lock") as servers:
        servers.start(*FIRST)
        servers.wait_ready(*FIRST)
        three, four = servers.listed(*FIRST), servers.listed(*FIRST, "n4")
        assert servers.run("n1", "status").count("running") == 3
        assert "set MUFAKAT_TOKEN" in NodeClient(("127.0.0.1", servers.ports["n1"])).fetch_status()

        assert "n4 was added" in servers.run("n1", "member", "set", four)
        assert "was added" not in servers.run("n1", "member", "set", four)
        servers.start("n4")
        servers.wait_ready("n4")
        assert members(servers) == dict.fromkeys((*FIRST, "n4"), "voter")
        assert "two steps" in servers.run("n1", "member", "set", servers.listed(*FIRST, "n5"), code=2)

        servers.wipe("n1")
        servers.start("n1")
        servers.wait_logs("n1", "member remove n1")
        servers.wait_ready("n2", "n3", "n4")
        # n1 stays unready, so both commands use up this time.
        monkeypatch.setattr(member_sets, "READY_SECONDS_MAX", 0.9)
        runner = CliRunner(env=servers.environ_of("n1"))
        refused = runner.invoke(main, ["member", "set", three])
        assert refused.exit_code == 1 and "n1 is not ready for `lock`" in refused.stderr, refused.output
        assert len(members(servers, "n2")) == 4
        forced = runner.invoke(main, ["member", "set", "--force", three])
        assert forced.exit_code == 0 and "n4 was removed" in forced.stdout, forced.output

        servers.run("n1", "member", "remove", "n1", "--node", f"localhost:{servers.ports['n1']}")
        servers.wait_ready("n1")
        assert members(servers) == dict.fromkeys(FIRST, "voter")


def test_damaged_node_is_repaired_from_its_own_environment_but_only_as_a_member(tmp_path):
    with Servers(tmp_path, groups="lock") as servers:
        servers.start(*FIRST)
        servers.wait_ready(*FIRST)
        token = acquire(servers, "n1", "A")
        servers.kill("n3")
        (tmp_path / "n3" / "lock" / "INCARNATION").write_text("damaged")
        servers.start("n3")
        servers.wait_logs("n3", '"data is damaged')
        wait_until(lambda: (tmp_path / "n3.log").read_text().count('"serving"') == 2)
        servers.wait_ready("n1", "n2")

        servers.run("n1", "member", "remove", "n3")
        wait_until(lambda: "n3" not in members(servers) | members(servers, "n2"))
        address = f"127.0.0.1:{servers.ports['n3']}"
        assert f"`mufakat member add n3 {address} --group lock`" in servers.run("n3", "repair", "n3", code=1)
        assert [*members(servers)] == ["n1", "n2"] and not [*(tmp_path / "n3").glob("*.damaged-*")]
        servers.run("n1", "member", "add", "n3", address, "--group", "lock")
        wait_until(lambda: "n3" in members(servers).keys() & members(servers, "n2"))

        assert "Restart n3" in servers.run("n3", "repair", "n3")

        servers.kill("n3")
        servers.start("n3")
        servers.wait_ready("n3")
        assert servers.ask("n3", "/lock/status?key=A")["holders"][0]["token"] == token


@pytest.mark.nightly
def test_empty_nodes_start_from_a_backup_once(tmp_path):
    with Servers(tmp_path, replace_empty="true", body_bytes_max="4096", value_bytes_max="4000") as servers:
        servers.start(*FIRST)
        servers.wait_ready(*FIRST)
        servers.ask("n1", "/cache/put", {"key": "k", "val": "before"})
        for number in range(10):
            servers.ask("n1", "/queue/enq", {"key": str(number), "value": PAYLOAD})
        held = acquire(servers, "n1", "A")
        assert "is no folder" in servers.run("n1", "backup", tmp_path / "missing" / "a.zip", code=2)
        assert servers.ask("n1", "/backups")["groups"] == dict.fromkeys(GROUPS)
        backup = servers.run("n1", "backup", "-")
        assert all(servers.ask(id, "/backups")["groups"][group] for id in FIRST for group in GROUPS)
        later = acquire(servers, "n1", "B")
        assert "never overwrites" in servers.run("n1", "restore", "-", input=backup, code=3)

        servers.wipe(*FIRST)
        servers.settings["bootstrap"] = "backup"
        servers.start("n1", "n2")
        servers.wait_logs("n1", "n3 must reply")
        assert "No response: n3" in servers.run("n1", "restore", "--timeout", "1", "-", input=backup, code=1)
        servers.start("n3", "n4")
        assert servers.run("n1", "restore", "-", input=backup).count("is restored") == 3

        servers.wait_ready(*FIRST, "n4")
        assert servers.ask("n3", "/lock/status?key=A")["holders"][0]["token"] == held
        assert acquire(servers, "n2", "B") > later
        assert servers.ask("n4", "/queue/deq", {})["payload"]["value"] == PAYLOAD
        assert [*tmp_path.glob("n?/*.incoming*")] == []

        servers.ask("n1", "/cache/put", {"key": "k", "val": "after"})
        servers.wipe("n2")
        servers.start("n2")
        servers.wait_ready("n2")
        assert servers.run("n1", "restore", "-", input=backup).count("keeps its later changes") == 3
        assert servers.ask("n2", "/cache/get", {"key": "k"})["val"] == "after"


def test_interrupted_restores_change_nothing_or_can_be_finished(tmp_path, monkeypatch):
    file = backup_in(tmp_path, "lock")
    with Servers(tmp_path, groups="lock", bootstrap="backup", auth_tokens="") as servers:
        servers.start(*FIRST)
        remote = clients_at(f"127.0.0.1:{servers.ports['n1']}", {})
        prepared = []

        def interrupt(restores):
            prepared[:] = restores
            raise KeyboardInterrupt

        def prepare():
            with pytest.raises(KeyboardInterrupt):
                sending.restore_running(remote, verified(file), is_data_allowed=False, timeout_seconds=None)
            return {"restores": [prepared[0].named]}

        monkeypatch.setattr(sending, "_finish", interrupt)
        first = prepare()
        servers.kill("n3")
        servers.start("n3")
        second = prepare()

        assert first != second and len([*tmp_path.glob("n?/lock.incoming*")]) == 3
        for id in FIRST:
            assert servers.ask(id, "/admin/restore/finish", first, status=409)["reason"] == "restore_refused"
        servers.ask("n1", "/admin/restore/finish", second)
        servers.wait_logs("n1", "restored from a backup")
        servers.kill("n2", "n3")
        servers.start("n2")

        assert "No response: n3" in servers.run("n1", "restore", "--timeout", "3", file, code=1)
        servers.start("n3")
        output = servers.run("n1", "restore", file)

        # n2 and n3 could have run with the second identity, and have lost their disks since then.
        assert "`lock` is restored" in output and second["restores"][0]["life"] not in output
        assert replicas_agree([servers.ports[id] for id in FIRST], "lock")
        servers.ask("n1", "/admin/restore", {**first["restores"][0], "size": 1}, status=409)
        state = servers.ask("n1", "/status")["groups"]["lock"]
        for index in (state["snapshot_index"], state["last_index"]):
            undo = {"group": "lock", "life": state["life"], "index": index}
            assert servers.ask("n1", "/admin/restore/undo", undo, status=409)["reason"] == "restore_refused"
