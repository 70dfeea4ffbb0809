"""Tests that records, results, kept ids and unfinished batches outlive a restart and a restore of real nodes."""

from functools import partial

import pytest

from mufakat_server.services.tools.launcher.commands.up_and_down import UpOptions, down, up
from mufakat_server.services.tools.launcher.recovery.backups import take_backup
from mufakat_server.services.tools.launcher.recovery.restoring import restore_cluster
from tests.cluster.tools import GROUPS, NODES, ask, replicas_agree, running_cluster, wait_raised, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

SNAPSHOT_ENTRIES = 20
#: The first result goes to a payload file with a snapshot. The other ones come later.
RESULTS = {"on disk": "stored in a file " * 100, "large": "stored in the log " * 100, "small": {"pages": 3}}
KEPT = {"queue": "reports", "payload": "report " * 100, "keep": 3_600, "dedup_id": "2026", "dedup": "kept"}


def request(port, path, **body):
    status, answer = ask(port, f"/queue/{path}", body or None)
    assert (status, answer["ok"]) == (200, True), answer
    return answer


def finish(call, queue, result):
    call("ack", msg_id=call("deq", queue=queue)["msg_id"], result=result)


def is_on_disk(cluster, node, text):
    folder = cluster.data_dir(node) / "queue"
    try:
        return any(text.encode() in path.read_bytes() for path in folder.rglob("*.payloads"))
    except FileNotFoundError:
        return False


def fill(cluster):
    """Leaves a closed batch with one unfinished member, and a record with a kept id. Returns the id of that job."""
    call = partial(request, cluster.port("node1"))
    job = call("push", **KEPT)["msg_id"]
    finish(call, "reports", RESULTS["on disk"])
    call("batch/open", name="scan", final=[{"queue": "merges", "payload": "merge " * 100}])
    for key in (*RESULTS, "last"):
        call("push", queue="pages", payload=key, batch="scan", member=key, keep=3_600)
    finish(call, "pages", RESULTS["on disk"])
    for _ in range(SNAPSHOT_ENTRIES):
        call("push", queue="filler", payload=1)
    wait_until(lambda: all(is_on_disk(cluster, node, RESULTS["on disk"]) for node in NODES))
    finish(call, "pages", RESULTS["large"])
    finish(call, "pages", RESULTS["small"])
    call("batch/close", name="scan")
    return job


def check_and_complete(ports, job):
    for port in ports:
        call = partial(request, port)
        status, batch = call("job?queue=reports&dedup_id=2026"), call("batch?name=scan")
        assert (status["msg_id"], status["state"], status["result"]) == (job, "done", RESULTS["on disk"])
        assert call(f"peek?msg_id={job}")["messages"][0]["payload"] == KEPT["payload"]
        assert {each["member"]: each.get("result") for each in batch["members"]} == RESULTS | {"last": None}
        assert (batch["state"], batch["final"][0]["state"]) == ("running", "waiting")
    assert call("push", **KEPT) == {"ok": True, "msg_id": job, "duplicate": True}
    assert call("push", queue="pages", payload=1, batch="scan", member="small")["duplicate"]

    finish(call, "pages", None)

    assert call("batch?name=scan")["state"] == "succeeded"
    assert call("deq", queue="merges")["payload"] == "merge " * 100
    assert replicas_agree(ports, "queue")


@pytest.fixture
def cluster(tmp_path):
    with running_cluster(tmp_path / "home", {"MUFAKAT_SNAPSHOT_ENTRIES": str(SNAPSHOT_ENTRIES)}) as running:
        wait_raised(running.port("node1"))
        yield running


def test_jobs_outlive_a_restart(cluster):
    job = fill(cluster)

    down(cluster.surroundings, wipe=False)
    up(cluster.surroundings, UpOptions())

    check_and_complete(cluster.ports(), job)


def test_jobs_are_restored_from_a_backup(cluster, tmp_path):
    job = fill(cluster)
    for group in GROUPS:
        take_backup(cluster.surroundings, group, tmp_path / f"{group}.backup")

    down(cluster.surroundings, wipe=True)
    for group in GROUPS:
        restore_cluster(cluster.surroundings.home, tmp_path / f"{group}.backup", "combined")
    up(cluster.surroundings, UpOptions("combined", "local", cluster.port_offset))

    check_and_complete(cluster.ports(), job)
