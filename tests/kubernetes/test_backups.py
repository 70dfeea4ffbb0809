"""Backups of the Helm chart's CronJob, and restores into new namespaces."""

import pytest

from tests.kubernetes.data import data_of
from tests.kubernetes.namespace import create_certificates, wait_for

pytestmark = pytest.mark.kubernetes


def test_scheduled_backup_is_restored_into_a_new_namespace_with_one_command(apps, other):
    apps.install("--set", "backup.enabled=true,backup.keep=1,backup.schedule=* * * * *,backup.size=1Gi")
    before, _ = data_of(apps, "mufakat-0", "http://mufakat:8000", "fill")
    assert (len(before["queue"]), len(before["lock"]), before["cache"][299]) == (300, 1, {"number": 299})
    earlier = apps.pods("backup").keys()

    def later_logs():
        pods = apps.pods("backup").items()
        done = [name for name, pod in pods if name not in earlier and pod["status"]["phase"] == "Succeeded"]
        logs = "".join(apps.kubectl("logs", name) for name in done)
        return "was deleted" in logs and logs

    assert all(f"group {group}" in wait_for(later_logs, "a backup replaces another") for group in before)
    apps.kubectl("patch", "cronjob", "mufakat-backup", "--patch", '{"spec": {"suspend": true}}')
    _, last_token = data_of(apps, "mufakat-0", "http://mufakat:8000")
    apps.helm("uninstall", "mufakat", "--wait")

    # The topology may differ, too.
    restore = f"restore.claim=mufakat-backups,restore.namespace={apps.name}"
    other.install("--set", f"topology=separated,{restore}", release="shop")

    address = "http://shop-mufakat-lock:8000"
    after, token = data_of(other, "shop-mufakat-lock-0", address)
    print(f"\n  restored: { {group: len(items) for group, items in after.items()} }, equal: {after == before}")
    assert after == before and token > last_token
    assert "Succeeded" in other.helm("test", "shop")
    assert len(other.voters("shop-mufakat-cache-1")) == 3

    # The restore stays in the values. A pod that loses its volume must get the later changes, not the backup.
    other.mufakat("shop-mufakat-lock-0", "cache put key0 later")
    other.lose_volumes("shop-mufakat-cache-0")
    other.wait_ready(name="shop-mufakat-cache")
    assert "restored from a backup" not in other.kubectl("logs", "shop-mufakat-cache-0")
    assert other.mufakat("shop-mufakat-cache-0", "cache get key0 --node localhost:8000").strip() == "later"
    other.upgrade("queue.replicas=4", release="shop")
    assert [len(other.voters("shop-mufakat-lock-0")[group]) for group in ("lock", "queue")] == [3, 4]
    assert apps.get("jobs,secrets", "--selector", "app.kubernetes.io/instance=shop")["items"] == []


def test_backup_and_restore_through_pipes_and_from_a_claim_with_tls(apps, other, tmp_path):
    create_certificates(apps, tmp_path / "apps")
    apps.install("--set", "tls.enabled=true,backup.enabled=true")
    before, _ = data_of(apps, "mufakat-0", "https://mufakat:8000", "fill")
    assert "Succeeded" in apps.helm("test", "mufakat")
    assert apps.problems("mufakat-0", "--node localhost:8000") == []
    backup = apps.mufakat("mufakat-0", "backup -", is_text=False)
    assert "intact" in apps.mufakat("mufakat-1", "verify-backup -", input=backup)
    apps.back_up()

    create_certificates(other, tmp_path / "other")
    other.install("--set", f"tls.enabled=true,restore.claim=mufakat-backups,restore.namespace={apps.name}")
    assert data_of(other, "mufakat-0", "https://mufakat:8000")[0] == before
    other.helm("uninstall", "mufakat", "--wait")

    apps.helm("uninstall", "mufakat", "--wait")
    apps.kubectl("delete", "pvc", "--selector", "app.kubernetes.io/component=all")
    apps.install("--set", "tls.enabled=true,restore.manual=true", wait=False)
    wait_for(lambda: "waits for `mufakat restore FILE`" in apps.kubectl("logs", "mufakat-1", code=None), "it waits")
    assert apps.mufakat("mufakat-1", "restore -", input=backup).count("is restored") == 3
    apps.wait_ready()
    assert data_of(apps, "mufakat-0", "https://mufakat:8000")[0] == before
