"""Routine changes and repairs of a cluster of the Helm chart, while an application uses it."""

import pytest

from tests.deployment.manifests import KUBERNETES
from tests.kubernetes.namespace import image_values, wait_for

pytestmark = pytest.mark.kubernetes

GROUPS = ("lock", "queue", "cache")


def first_pods(count):
    return {group: [f"mufakat-{number}" for number in range(count)] for group in GROUPS}


def test_helm_test_and_commands_in_a_pod_need_no_arguments(loaded):
    assert "Succeeded" in loaded.helm("test", "mufakat")
    assert "3 nodes respond and are ready" in loaded.mufakat("mufakat-1", "doctor")
    assert loaded.mufakat("mufakat-1", "status").count("running") == 9
    assert loaded.voters() == first_pods(3)
    assert f"kubectl -n {loaded.name} logs POD" in loaded.mufakat("mufakat-1", "logs", code=4)


def test_changed_setting(loaded):
    with loaded.without_failed_calls("a changed setting"):
        loaded.upgrade("settings.MUFAKAT_ALLOWED_HOSTS=mufakat.example.org")

    for pod in loaded.pods():
        environ = loaded.kubectl("exec", pod, "--", "cat", "/proc/1/environ").split("\0")
        (hosts,) = (each for each in environ if each.startswith("MUFAKAT_ALLOWED_HOSTS="))
        assert {"mufakat", "mufakat.example.org"} <= {*hosts.partition("=")[2].split(",")}


def test_mistyped_setting_restarts_no_pod(loaded):
    before = loaded.pod_ids()

    loaded.upgrade("settings.MUFAKAT_LOG_LEVLE=debug", code=1)

    log = loaded.kubectl("logs", "job/mufakat-before-upgrade", "--all-containers", "--ignore-errors")
    assert "perhaps you mean MUFAKAT_LOG_LEVEL" in log
    assert loaded.pod_ids() == before


@pytest.mark.parametrize("volumes", ["new", "old"])
def test_scaling_up_and_down(loaded, volumes):
    """The second time, the added pods start with the data that they had when they were removed."""
    before = loaded.pod_ids()
    for count in (5, 3):
        with loaded.without_failed_calls(f"scaling to {count}, {volumes} volumes"):
            loaded.upgrade(f"replicas={count}")
            loaded.wait_ready(count)
        assert loaded.voters() == first_pods(count)
    assert loaded.pod_ids() == before


def test_pod_can_be_evicted_after_scaling_down(loaded):
    eviction = b'{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "mufakat-1"}}'
    path, before = f"/api/v1/namespaces/{loaded.name}/pods/mufakat-1/eviction", loaded.pod_ids()["mufakat-1"]

    with loaded.without_failed_calls("an eviction"):
        loaded.kubectl("create", "--raw", path, "--filename", "-", input=eviction)
        wait_for(lambda: loaded.pod_ids().get("mufakat-1", before) != before, "the pod is replaced")
        loaded.wait_ready()


def test_upgrade_of_the_image(loaded):
    with loaded.without_failed_calls("an upgrade of the image"):
        loaded.upgrade(image_values(loaded.images.next))

    assert all("+next" in loaded.mufakat(pod, "--version") for pod in loaded.pods())


def test_lost_volume_needs_no_command(loaded):
    with loaded.without_failed_calls("a lost volume"):
        loaded.lose_volumes("mufakat-0")
        loaded.wait_ready()

    assert "admitted by the leader" in loaded.kubectl("logs", "mufakat-0")
    assert loaded.voters() == first_pods(3)


def test_upgrade_is_refused_while_a_pod_is_missing_and_repair_overrides_that(loaded):
    with loaded.without_failed_calls("a refused upgrade, and a repair"):
        loaded.kubectl("scale", "statefulset", "mufakat", "--replicas=2")
        loaded.wait_ready(2)
        before = loaded.pod_ids()
        assert f"kubectl -n {loaded.name} describe pod mufakat-2" in loaded.mufakat("mufakat-0", "doctor", code=1)

        loaded.upgrade("settings.MUFAKAT_LOG_LEVEL=warning", code=1)

        assert "mufakat-2 does not answer" in loaded.kubectl("logs", "job/mufakat-before-upgrade")
        assert loaded.pod_ids() == before

        assert "`repair` is on" in loaded.upgrade("repair=true", "--force-conflicts")
        loaded.wait_ready()


def test_two_lost_volumes_create_no_new_group_while_the_survivor_is_away(apps):
    apps.install()
    apps.mufakat("mufakat-0", "cache put kept yes")
    apps.kubectl("scale", "statefulset", "mufakat", "--replicas=2")
    apps.wait_ready(2)

    apps.lose_volumes("mufakat-0", "mufakat-1")

    def both_say(text):
        return all(text in apps.kubectl("logs", f"mufakat-{number}", code=None) for number in (0, 1))

    wait_for(lambda: both_say('no reply from: mufakat-2"'), "the empty pods wait for the survivor")
    assert "no reply from: mufakat-2" in apps.mufakat("mufakat-0", "doctor", code=1)
    apps.kubectl("scale", "statefulset", "mufakat", "--replicas=3")
    wait_for(lambda: both_say("the group has no leader that could admit it"), "the survivor has replied")
    assert not any("founded a new group" in apps.kubectl("logs", pod) for pod in apps.pods())

    # The manual's steps for a lost majority.
    def restart(values):
        apps.helm("upgrade", "mufakat", KUBERNETES, "--reuse-values", "--force-conflicts", "--set", values)
        apps.kubectl("delete", "pod", "--selector", "app.kubernetes.io/component=all")
        apps.wait_ready()

    restart("repair=true,asleep=true")
    apps.mufakat("mufakat-2", "recover . --yes")
    restart("asleep=false")
    assert apps.mufakat("mufakat-0", "cache get kept").strip() == "yes"
    assert apps.voters() == first_pods(3)
