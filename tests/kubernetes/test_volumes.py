"""Clusters of the Helm chart that lose most of their volumes, or are installed again on their old ones."""

import pytest

from tests.deployment.manifests import KUBERNETES
from tests.kubernetes.namespace import first_pods, wait_for

pytestmark = pytest.mark.kubernetes


def test_two_lost_volumes_create_no_new_group_while_the_survivor_is_away(apps):
    apps.install()
    apps.mufakat("mufakat-0", "cache put kept yes")
    apps.kubectl("scale", "statefulset", "mufakat", "--replicas=2")
    apps.wait_ready(2)

    apps.lose_volumes("mufakat-0", "mufakat-1")

    def both_say(text):
        return all(text in apps.kubectl("logs", f"mufakat-{number}", code=None) for number in (0, 1))

    wait_for(lambda: both_say("no reply from: mufakat-2."), "the empty pods wait for the survivor")
    assert "no reply from: mufakat-2" in apps.mufakat("mufakat-0", "doctor", code=1)
    apps.kubectl("scale", "statefulset", "mufakat", "--replicas=3")
    wait_for(lambda: both_say("the group has no leader that could admit it"), "the survivor has replied")
    assert not any("founded a new group" in apps.kubectl("logs", pod) for pod in apps.pods())

    # The manual's steps for a lost majority.
    def restart(values):
        apps.helm("upgrade", "mufakat", KUBERNETES, "--reuse-values", "--force-conflicts", "--set", values)
        apps.delete_pods(*apps.pods())
        apps.wait_ready()

    restart("repair=true,asleep=true")
    apps.mufakat("mufakat-2", "recover . --yes")
    restart("asleep=false")
    assert apps.mufakat("mufakat-0", "cache get kept").strip() == "yes"
    assert apps.voters() == first_pods(3)


def test_five_pods_keep_their_size_and_get_no_empty_majority(apps):
    apps.install("--set", "replicas=5")
    apps.helm("uninstall", "mufakat", "--wait")

    assert "data-mufakat-3 exists" in apps.install(code=1)
    assert "the other topology" in apps.install("--set", "topology=separated", code=1)
    apps.install("--set", "replicas=5")
    assert apps.voters() == first_pods(5)

    pods = first_pods(3)["lock"]
    apps.lose_volumes(*pods)

    def all_wait():
        are_waiting = apps.mufakat("mufakat-4", "status", code=None).count("has no leader that could admit it") == 9
        # A timeout alone would not show this cause. A pod that is still starting has no log.
        for pod in pods:
            assert "founded a new group" not in apps.kubectl("logs", pod, code=0 if are_waiting else None)
        return are_waiting

    wait_for(all_wait, "the three empty pods respond, and wait in all groups")


def test_three_lost_volumes_create_no_new_group_while_the_added_pod_is_away(apps):
    apps.install()
    before = apps.pod_ids()
    apps.upgrade("replicas=4")
    apps.wait_ready(4)
    assert before.items() < apps.pod_ids().items()
    apps.kubectl("scale", "statefulset", "mufakat", "--replicas=3")
    apps.wait_ready(3)

    apps.lose_volumes(*before)

    def all_say(text):
        logs = [apps.kubectl("logs", pod, code=None) for pod in before]
        assert not any("founded a new group" in log for log in logs)
        return all(text in log for log in logs)

    wait_for(lambda: all_say("no reply from: mufakat-3."), "the empty pods wait for the added one")
    apps.kubectl("scale", "statefulset", "mufakat", "--replicas=4")
    wait_for(lambda: all_say("the group has no leader that could admit it"), "the added pod has replied")
