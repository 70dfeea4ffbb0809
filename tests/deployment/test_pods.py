"""Tests that the pods of the combined manifests form a cluster that survives a zone loss, grows and shrinks.

`make test-deployment` also runs nine_pods.py and tls_pods.py.
"""

import shutil
from collections.abc import Iterator

import pytest
import redis
import yaml

from tests.cluster.tools import wait_until
from tests.deployment.manifests import KUBERNETES, rendered
from tests.deployment.pods import WITHIN_SECONDS, PodSite

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

FIRST = ("mufakat-0", "mufakat-1", "mufakat-2")
FOURTH = "mufakat-3"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PodSite]:
    """Yields three ready pods and a host for a fourth."""
    with PodSite(tmp_path_factory.mktemp("pods"), rendered("combined"), {"mufakat": 4}) as site:
        site.start(*FIRST)
        site.wait_ready(*FIRST)
        yield site


def members(site: PodSite) -> dict[str, str]:
    """Returns the role of each member of the lock group, by id."""
    told = site.ask("mufakat-0", "/admin/members")["groups"]["lock"]["members"]
    return {each["id"]: each["role"] for each in told}


def wait_names_another_founder(site: PodSite, pod: str) -> None:
    """Waits until the pod's Sentinel names one of the other founding pods as master."""
    others = {(f"{each}.mufakat-peers.apps.svc", 6380) for each in FIRST if each != pod}
    with redis.Redis(site.host(pod), 6380, password="token-of-admin", decode_responses=True) as sentinel:
        wait_until(
            lambda: sentinel.sentinel_get_master_addr_by_name("mufakat", return_responses=True) in others,
            timeout_seconds=WITHIN_SECONDS,
        )


def test_sentinel_of_each_pod_names_another_pod(site):
    for pod in FIRST:
        wait_names_another_founder(site, pod)


def test_pods_of_two_zones_keep_serving_without_the_third(site):
    leader = site.ask("mufakat-0", "/admin/members")["groups"]["lock"]["leader"]
    other = next(pod for pod in FIRST if pod != leader)

    site.networks.isolate(site.pods.index(leader))

    assert site.ask(other, "/lock/acquire", {"key": "a", "client_id": "x"})["ok"]
    site.wait_unready(leader)
    site.networks.heal()
    site.wait_ready(*FIRST)


def test_added_pod_joins_automatically_and_is_removed_only_by_a_job(site):
    """Simulates scaling up, replacing the pod, and scaling down."""
    site.start(FOURTH)
    site.wait_ready(FOURTH)
    assert members(site) == dict.fromkeys((*FIRST, FOURTH), "voter")
    wait_names_another_founder(site, FOURTH)

    site.stop(FOURTH)
    assert members(site) == dict.fromkeys((*FIRST, FOURTH), "voter")
    site.start(FOURTH)
    site.wait_ready(FOURTH)

    job = yaml.safe_load((KUBERNETES / "remove-member.yaml").read_text())
    assert f"{FOURTH} was removed" in site.run_job(job, on="mufakat-2")
    site.stop(FOURTH)
    assert members(site) == dict.fromkeys(FIRST, "voter")


def test_removed_pod_rejoins_only_with_an_empty_volume(site):
    """Otherwise a restart between the Job and `kubectl scale` would undo the removal."""
    site.start(FOURTH)
    site.wait_says(FOURTH, "not a member of the group")
    assert members(site) == dict.fromkeys(FIRST, "voter")
    site.stop(FOURTH)

    shutil.rmtree(site.volume(FOURTH))
    site.start(FOURTH)

    site.wait_ready(FOURTH)
