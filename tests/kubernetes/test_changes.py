"""Routine changes of a cluster of the Helm chart, while an application uses it."""

import json
import subprocess

import pytest

from tests.cluster.tools import ROOT
from tests.deployment.manifests import KUBERNETES
from tests.kubernetes.namespace import WAIT, WITHIN_SECONDS, first_pods, image_values, wait_for

pytestmark = pytest.mark.kubernetes


def test_helm_test_and_commands_in_a_pod_need_no_arguments(loaded):
    assert "Succeeded" in loaded.helm("test", "mufakat")
    loaded.wait_for_names()
    assert loaded.problems("mufakat-1") == []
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


@pytest.mark.parametrize(
    ("values", "problem"),
    [
        ("settings.MUFAKAT_LOG_LEVLE=debug", "perhaps you mean MUFAKAT_LOG_LEVEL"),
        ("tls.enabled=true,tls.optional=true", "/certs/"),
        ("topology=separated,repair=true", "with an empty cluster"),
        ("fullnameOverride=other,repair=true", "with an empty cluster"),
        ("storage.size=2Gi,replicas=5", "storage.size=1Gi"),
    ],
)
def test_harmful_values_change_nothing(loaded, values, problem):
    before = loaded.pod_ids()

    output = loaded.upgrade(values, code=1)

    log = loaded.kubectl("logs", "job/mufakat-before-upgrade", "--all-containers", "--ignore-errors", code=None)
    assert problem in output + log
    assert (loaded.pod_ids(), loaded.voters()) == (before, first_pods(3))


def test_rollback_keeps_a_changed_secret(loaded):
    loaded.upgrade("repair=false")
    tokens, _ = loaded.secret("mufakat-secrets", "MUFAKAT_AUTH_TOKENS").split(",reader:")
    loaded.change_secret(MUFAKAT_AUTH_TOKENS=tokens)
    loaded.upgrade("repair=false")

    loaded.helm("rollback", "mufakat", "--force-conflicts", *WAIT)

    assert loaded.secret("mufakat-secrets", "MUFAKAT_AUTH_TOKENS") == tokens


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


def test_steps_of_the_manual_change_the_cluster_secret(loaded):
    blocks = (ROOT / "docs/operate/kubernetes.md").read_text().split("```")
    (steps,) = (each.removeprefix("text") for each in blocks if "use_secrets()" in each)
    steps = steps.replace("-n apps", f"--context {loaded.context} -n {loaded.name}")
    old = loaded.secret("mufakat-secrets", "MUFAKAT_CLUSTER_SECRET")

    with loaded.without_failed_calls("a new cluster secret"):
        subprocess.run(["bash", "-c", steps], check=True, stdout=subprocess.DEVNULL, timeout=3 * WITHIN_SECONDS)

    assert not any(old in loaded.kubectl("exec", pod, "--", "env") for pod in loaded.pods())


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


def test_stuck_rollout_spares_the_other_pods_and_is_rolled_back(loaded):
    """The check accepts the setting, but a node cannot create that file."""
    loaded.helm("upgrade", "mufakat", KUBERNETES, "--reuse-values", "--set", "settings.MUFAKAT_LOG_FILE=/no/log")
    wait_for(lambda: "cannot be written" in loaded.kubectl("logs", "mufakat-2", code=None), "the first pod fails")

    loaded.delete_pods("mufakat-0")
    wait_for(lambda: "serving" in loaded.kubectl("logs", "mufakat-0", code=None), "it starts with its old settings")
    history = json.loads(loaded.helm("history", "mufakat", "--output", "json"))
    *_, good, _ = (each["revision"] for each in history if each["status"] != "failed")
    loaded.helm("rollback", "mufakat", good, *WAIT)

    loaded.wait_ready()
