"""Releases of the chart of `FLOOR_RELEASE` upgrade in place."""

from pathlib import Path

import pytest

from tests.deployment.manifests import KUBERNETES
from tests.kubernetes.data import data_of
from tests.kubernetes.namespace import WAIT, first_pods, image_values
from tests.released import FLOOR_RELEASE
from tests.released.checkout import check_out

pytestmark = pytest.mark.kubernetes

ADDRESS = "http://mufakat:8000"


@pytest.fixture
def released(apps, tmp_path):
    chart = Path("docker/kubernetes")
    check_out(FLOOR_RELEASE, tmp_path / "released", chart)
    values = f"{image_values(apps.images.released)},backup.enabled=true"
    apps.install("--set", values, chart=tmp_path / "released" / chart)
    return apps


def test_chart_and_image_upgrade_with_the_old_defaults(released):
    secret = released.get("secret", "mufakat-secrets")["data"]
    before, last_token = data_of(released, "mufakat-0", ADDRESS, "fill")
    released.start_load(ADDRESS, image=released.images.released)

    with released.without_failed_calls("from the released chart"):
        released.upgrade(image_values(released.images.current))
        released.wait_ready()

    after, token = data_of(released, "mufakat-0", ADDRESS)
    assert after == before and token > last_token
    assert not any(FLOOR_RELEASE in released.mufakat(pod, "--version") for pod in released.pods())
    assert (released.get("secret", "mufakat-secrets")["data"], released.voters()) == (secret, first_pods(3))
    assert "Succeeded" in released.helm("test", "mufakat")
    released.back_up()


def test_chart_alone_keeps_a_secret_that_lost_its_annotation(released):
    released.kubectl("annotate", "secret", "mufakat-secrets", "helm.sh/resource-policy-")
    before = released.get("secret", "mufakat-secrets")["data"]

    released.helm("upgrade", "mufakat", KUBERNETES, "--reset-then-reuse-values", *WAIT)

    released.wait_ready()
    assert released.get("secret", "mufakat-secrets")["data"] == before
    released.back_up()
