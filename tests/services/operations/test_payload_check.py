"""Tests the repair of payloads in simulated nodes, and backups that end early."""

import asyncio
import time
from unittest.mock import patch

import aiohttp
import pytest

from mufakat_server.raft.storage import DiskFull
from mufakat_server.services.operations import maintenance
from mufakat_server.services.protocols.http.stream.outbox import Outbox
from mufakat_server.services.tools.launcher.errors import ClusterError
from mufakat_server.services.tools.launcher.recovery import payload_repair
from mufakat_server.services.tools.launcher.recovery.payload_repair import repair_payloads
from tests.library.cli.node_answers import findings_of
from tests.services.queue.backlog import backlog_of, text

pytestmark = pytest.mark.long


def repair(backlog, name, between=lambda: None):
    """Runs the command's part of the repair. Simulated time passes between its requests."""

    def ask(path, body):
        if body is None:
            between()
            backlog.world.sleep(0.5)
        return backlog.ask(path, body, at=name)

    with patch.object(payload_repair, "time", wraps=time, sleep=lambda seconds: None):
        return repair_payloads(ask, name)


def test_a_repair_finds_and_restores_payloads_that_nobody_has_read(capsys):
    with backlog_of(100) as backlog:
        assert repair(backlog, "n2") == 0
        files, paths = backlog.files("n2")
        replica = backlog.replica("n2")
        in_file = len(replica.payloads.files.find(1, replica.machine.payloads.get(1))[0].keys)
        files.remove(paths[0])
        backlog.damage("n2", 50)

        assert repair(backlog, "n2") == in_file + 1
        assert f"n2 has restored {in_file + 1} damaged payloads from the other nodes" in capsys.readouterr().out
        assert repair(backlog, "n2") == 0
        assert backlog.drain(at="n2") == [*map(text, range(100))]


def test_a_repair_does_not_call_a_payload_lost_while_a_node_is_down_or_the_disk_is_full():
    with backlog_of(100) as backlog:
        backlog.damage("n1", 5)
        backlog.damage("n2", 5)
        backlog.world.nodes["n3"].kill()
        backlog.world.sleep(5)
        with pytest.raises(ClusterError, match="n1 still has 1 damaged payload, and could not ask n3 for copies"):
            repair(backlog, "n1")

        with patch.object(backlog.replica("n1").payloads.files, "add", side_effect=DiskFull("full")):
            backlog.world.heal()
            backlog.world.until_all_serve()
            with pytest.raises(ClusterError, match="although other nodes have copies"):
                repair(backlog, "n1")


def test_status_doctor_and_metrics_report_a_payload_that_stays_damaged():
    with backlog_of(100) as backlog:
        backlog.damage("n1", 9)
        for name in backlog.world.nodes:
            backlog.damage(name, 5)
        with pytest.raises(ClusterError, match="1 damaged payload that no node has"):
            repair(backlog, "n1")

        statuses = {name: backlog.ask("/status", at=name) for name in backlog.world.nodes}
        page = backlog.ask("/metrics").decode()
        size = backlog.replica("n1").payloads.files.file_bytes

    finding = findings_of(statuses, {}, [], [], ["queue"])[0]
    assert finding.what == "The disk of n1 has lost the payload of 1 message."
    assert "`mufakat repair n1`" in finding.advice
    assert "queue has damaged payloads (1); run `mufakat repair n1`" in statuses["n1"]["warnings"]
    for name, value in (("payloads_damaged", 1), ("payloads_restored_total", 1), ("payload_files_bytes", size)):
        assert f'mufakat_{name}{{group="queue"}} {value}.0' in page


def test_a_repair_reports_a_restart_of_the_node():
    with backlog_of(100, nodes=1) as backlog:

        def restart():
            backlog.world.nodes["n1"].kill()
            backlog.world.heal()
            backlog.world.until_all_serve()

        with pytest.raises(ClusterError, match="n1 restarted during the check"):
            repair(backlog, "n1", restart)


def test_the_commands_that_a_repair_names_give_up_lost_messages_in_each_state():
    with backlog_of(0) as backlog:
        backlog.fill(100, fields=lambda number: {"delay": 600} if number == 3 else {})
        dead, _ = backlog.ask("/queue/deq", {"queue": "q", "max": 2, "visibility": 20})["messages"]
        backlog.ask("/queue/reject", {"msg_id": dead["msg_id"], "receipt": dead["receipt"]})
        for name in backlog.world.nodes:
            for message_id in (1, 2, 3, 4):
                backlog.damage(name, message_id)

        with pytest.raises(ClusterError, match="n1 still has 4 damaged payloads that no node has") as raised:
            repair(backlog, "n1")
        assert str(raised.value).endswith("\n  mufakat queue redrive q 1\n  mufakat queue cancel 1 2 3 4")
        backlog.ask("/queue/redrive", {"queue": "q", "msg_ids": ["1"]})
        backlog.ask("/queue/cancel", {"msg_ids": ["1", "2", "3", "4"]})
        backlog.world.sleep(25)

        assert [repair(backlog, name) for name in backlog.world.nodes] == [0, 0, 0]
        assert backlog.drain() == [*map(text, range(4, 100))]
        stats = backlog.ask("/queue/stats?queue=q")
        assert [stats[state] for state in ("ready", "delayed", "in_flight", "dead")] == [0, 0, 0, 0]


def test_a_client_that_stops_reading_a_backup_holds_the_payload_files_only_for_a_while():
    with backlog_of(100, nodes=1) as backlog, patch.object(maintenance, "BACKUP_RECORD_BYTES", 5_000):
        write = aiohttp.web.StreamResponse.write

        async def stalling(response, data):
            if text(20).encode() in data:
                await asyncio.Future()
            await write(response, data)

        async def begin():
            session = aiohttp.ClientSession()
            return session, await session.get(backlog.world.url("n1") + "/admin/backup?group=queue")

        with patch.object(aiohttp.web.StreamResponse, "write", stalling):
            session, _ = backlog.world.run(begin())
            backlog.drain()
            backlog.world.sleep(5)
            assert backlog.files("n1")[1]
            backlog.world.sleep(30)

        assert backlog.files("n1")[1] == []
        backlog.world.run(session.close())


def test_a_stream_that_grants_credit_but_reads_nothing_holds_the_payload_files_only_for_a_while():
    with backlog_of(100, nodes=1) as backlog:

        async def begin():
            session = aiohttp.ClientSession()
            stream = await session.ws_connect(backlog.world.url("n1") + "/stream")
            await stream.send_json([[1, "admin.backup_parts", {"group": "queue"}, {"credit": 1000}]])
            return session, stream

        with patch.object(Outbox, "wait_capacity", lambda outbox: asyncio.Future()):
            session, _ = backlog.world.run(begin())
            backlog.world.sleep(1)
            backlog.drain()
            backlog.world.sleep(5)
            assert backlog.files("n1")[1]
            backlog.world.sleep(30)

        assert backlog.files("n1")[1] == []
        backlog.world.run(session.close())
