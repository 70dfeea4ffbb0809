"""Runs the nine pods of the separated manifests and isolates each of three zones in turn: `make test-deployment`."""


import pytest

from tests.deployment.manifests import rendered
from tests.deployment.pods import PodSite

pytestmark = pytest.mark.cluster

WRITES = {
    "lock": ("/lock/acquire", {"key": "a", "client_id": "x", "ttl": 600}),
    "queue": ("/queue/enq", {"key": "a", "value": "x"}),
    "cache": ("/cache/put", {"key": "a", "val": "x"}),
}


def test_every_service_survives_the_loss_of_any_zone(tmp_path):
    counts = dict.fromkeys((f"mufakat-{group}" for group in WRITES), 3)
    with PodSite(tmp_path, rendered("separated"), counts) as site:
        site.start(*site.pods)
        site.wait_ready(*site.pods)
        for zone in range(3):
            lost = [pod for pod in site.pods if pod.endswith(f"-{zone}")]

            site.networks.isolate(*map(site.pods.index, lost))

            for group, (path, body) in WRITES.items():
                assert site.ask(f"mufakat-{group}-{(zone + 1) % 3}", path, body)["ok"]
            site.wait_unready(*lost)
            site.networks.heal()
            site.wait_ready(*site.pods)
