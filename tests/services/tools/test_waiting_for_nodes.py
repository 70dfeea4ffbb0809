"""Tests how long `member set` and `restore` wait for remote nodes. The nodes' responses and the clock are fakes."""

from contextlib import nullcontext
from types import SimpleNamespace as Stub

import pytest

from mufakat_cli.reports import Reason
from mufakat_server.raft.admission.group_identity import restored_group_id
from mufakat_server.services.tools.launcher import node_client
from mufakat_server.services.tools.launcher.access import NO_RESPONSE, TLS_FAILED
from mufakat_server.services.tools.launcher.commands.member_sets import READY_SECONDS_MAX
from mufakat_server.services.tools.launcher.errors import AccessDenied
from mufakat_server.services.tools.launcher.inspection import waiting
from mufakat_server.services.tools.launcher.recovery.restoring import verified
from mufakat_server.services.tools.offline.restore import first_index
from tests.services.backups import backup_in
from tests.services.tools.commands import run, told

IDS = ("n1", "n2", "n3")
NAMES = ",".join(f"{id}={id}.invalid:8000" for id in IDS)
SILENT, UNAUTHENTICATED = (NO_RESPONSE, {}), (401, {"detail": "Send a token."})
#: The usual time to live in the DNS of Kubernetes.
CACHED_SECONDS = 30


def status(id, **fields):
    members = {each: f"{each}.invalid:8000" for each in IDS}
    groups = {"lock": {"voters": IDS, "ready": True}}
    return 200, {"id": id, "groups": groups, "initial_members": members, "not_ready": {}, **fields}


class Nodes:
    """Replaces the network and the module `time`."""

    def __init__(self):
        self.now = 0.0
        self.respond = lambda id, path: status(id)

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds

    def call(self, address, path, *_, **__):
        return self.respond(address[0].partition(".")[0], path)


@pytest.fixture
def nodes(monkeypatch, tmp_path):
    nodes = Nodes()
    monkeypatch.setattr(waiting, "time", nodes)
    monkeypatch.setattr(node_client, "call", nodes.call)
    monkeypatch.setenv("MUFAKAT_HOME", str(tmp_path / "home"))
    monkeypatch.delenv("MUFAKAT_TOKEN", raising=False)
    return nodes


@pytest.mark.parametrize("stale", [SILENT, status("n1"), UNAUTHENTICATED], ids=["unused", "peer", "other cluster"])
def test_member_set_waits_until_dns_has_the_address_of_a_replaced_pod(nodes, stale):
    nodes.respond = lambda id, _: stale if id == "n3" and nodes.now <= CACHED_SECONDS else status(id)

    assert told(run("member", "set", NAMES)) == "The members of lock are n1, n2, n3."


@pytest.mark.parametrize(
    ("response", "arguments", "code"),
    [
        (status("n3", not_ready={"lock": "no leader"}), [NAMES], 1),
        (SILENT, [NAMES.replace("n3.invalid", "127.0.0.1")], 1),
        (SILENT, ["--force", NAMES], 0),
    ],
    ids=["unready", "no name", "forced"],
)
def test_member_set_otherwise_waits_only_for_an_election(nodes, response, arguments, code):
    nodes.respond = lambda id, _: status(id) if id in ("n1", "n2") else response

    assert (run("member", "set", *arguments).exit_code, nodes.now) == (code, READY_SECONDS_MAX)


def test_member_set_refuses_a_name_that_stays_silent(nodes):
    nodes.respond = lambda id, _: SILENT if id == "n3" else status(id)

    result = run("member", "set", NAMES)

    assert result.exit_code == 1 and "n3 does not answer. Nothing was changed" in told(result)


@pytest.mark.parametrize("command", ["restore", "member set"])
@pytest.mark.parametrize(
    ("response", "token", "advice"),
    [
        (UNAUTHENTICATED, "", "needs an admin token: set MUFAKAT_TOKEN"),
        (UNAUTHENTICATED, "a-wrong-token", "rejects the admin token"),
        ((400, {"reason": "bad_request", "detail": "This port requires HTTPS."}), "", "requires TLS"),
        ((TLS_FAILED, {"detail": "its certificate is not trusted"}), "", "not trusted"),
    ],
    ids=["no token", "wrong token", "no TLS", "wrong CA"],
)
def test_wrong_credentials_fail_at_once(nodes, monkeypatch, tmp_path, command, response, token, advice):
    monkeypatch.setenv("MUFAKAT_TOKEN", token)
    nodes.respond = lambda id, _: SILENT if id == "n2" else response
    restore = ["restore", backup_in(tmp_path, "lock"), "--node", "n1.invalid:8000,n2.invalid:8000"]

    result = run(*(restore if command == "restore" else ["member", "set", NAMES]))

    assert (result.exit_code, nodes.now) == (1, 0)
    assert advice in told(result) and "can be reached" not in told(result)


def test_restore_waits_for_nodes_that_are_starting(nodes, tmp_path):
    nodes.respond = lambda *_: SILENT

    result = run("restore", backup_in(tmp_path, "lock"), "--node", "n1.invalid:8000", "--timeout", "20")

    assert nodes.now >= 20 and "No node can be reached" in told(result)


def test_interrupted_restore_fails_at_once_without_the_admin_role(nodes, tmp_path):
    file = backup_in(tmp_path, "lock")
    (backup,) = verified(file, "")
    life = restored_group_id(backup.checksum)
    restored = {"lock": {"voters": IDS, "life": life, "last_index": first_index(backup, life)}}

    def respond(id, path):
        if path != "/status":
            return 403, {"detail": "This needs the role admin."}
        return (
            status(id, groups=restored)
            if id == "n1"
            else status(id, groups={}, not_ready={"lock": ""}, empty=["lock"])
        )

    nodes.respond = respond
    result = run("restore", file, "--node", "n1.invalid:8000")

    assert (nodes.now, told(result)) == (0, "Nothing was restored. This needs the role admin.")


@pytest.mark.parametrize("denied_seconds", [2, 60])
def test_long_wait_outlasts_a_change_of_the_token_file(nodes, monkeypatch, denied_seconds):
    """The command reads the new token at once, and a node about two seconds later."""
    changed_at, ready_at = 20, 40

    def view_of(*_, **__):
        is_denied = changed_at <= nodes.now < changed_at + denied_seconds
        member = Stub(id="n1", fault="", report=True, status=node_client.Denial("rejects") if is_denied else None)
        member.node, member.report_of = Stub(groups=()), lambda _: None
        return Stub(nodes=[member])

    def wait():
        def look(*_):
            return {"n1": {"": Reason("behind")}} if nodes.now < ready_at else {}

        waiting._wait(None, look, count=1, goal="ready", timeout_seconds=None, stuck_seconds=90)

    monkeypatch.setattr(waiting, "cluster_view_of", view_of)
    with nullcontext() if denied_seconds == 2 else pytest.raises(AccessDenied):
        wait()

    expected = ready_at if denied_seconds == 2 else changed_at + waiting.BLOCKED_SECONDS_MAX
    assert nodes.now == pytest.approx(expected, abs=waiting.SLOW_POLL_SECONDS)
