"""Creates namespaces in the cluster that run.sh names. Without that script, the tests are skipped."""

import os
import secrets
from contextlib import contextmanager

import pytest

from tests.kubernetes.namespace import Images, Namespace


@contextmanager
def new_namespace():
    if not (context := os.environ.get("TEST_KUBERNETES_CONTEXT")):
        pytest.skip("run `make test-kubernetes`")
    images = Images(*os.environ["TEST_KUBERNETES_IMAGES"].split())
    namespace = Namespace(context, f"mufakat-test-{secrets.token_hex(3)}", images)
    namespace.kubectl("create", "namespace", namespace.name)
    try:
        namespace.kubectl("label", "namespace", namespace.name, "pod-security.kubernetes.io/enforce=restricted")
        yield namespace
    finally:
        namespace.kubectl("delete", "namespace", namespace.name)


@pytest.fixture
def apps():
    with new_namespace() as namespace:
        yield namespace


@pytest.fixture
def other():
    with new_namespace() as namespace:
        yield namespace


@pytest.fixture(scope="module")
def loaded():
    """Yields a cluster of the chart's default topology under load. Each test leaves it with three ready pods."""
    with new_namespace() as namespace:
        namespace.install()
        namespace.start_load("http://mufakat:8000")
        yield namespace
