"""Tests the SQS clients of the docs while nodes fail. `make chaos-clients` prints the same measurements."""

import socket
import time
from contextlib import ExitStack

import pytest

from tests.chaos.clients.campaign import BEGIN_SECONDS_MAX, FAULTS, Result, measure
from tests.chaos.clients.programs import WORKERS, Output, running
from tests.chaos.clients.proxies import PROXIES
from tests.chaos.clients.sqs_clients import SDKS, audit, build_sqs, sqs_clients
from tests.sqs_clients.work import settings_for

pytestmark = pytest.mark.long


def failures(results: list[Result]) -> list[Result]:
    """Unlike a Redis command, a resent message must be enqueued once after any fault."""
    return [each for each in results if not each.is_good or each.repeated or each.errors]


@pytest.mark.nightly
@pytest.mark.cluster
def test_both_proxies_leave_a_frozen_leader(combined, tmp_path):
    with sqs_clients(combined, tmp_path, [f"SQS Python, {proxy}" for proxy in PROXIES]) as clients:
        results = list(measure(combined, clients, "frozen", [combined.leader("queue")]))

    assert (len(results), failures(results)) == (len(PROXIES), [])


@pytest.mark.cluster
@pytest.mark.nightly
@pytest.mark.parametrize("language", SDKS)
def test_sdk_behind_a_proxy_survives_each_fault_of_each_node(language, combined, tmp_path):
    with sqs_clients(combined, tmp_path, [f"SQS {language}, {proxy}" for proxy in PROXIES]) as clients:
        results = [result for fault in FAULTS for result in measure(combined, clients, fault)]

    assert (len(results), failures(results)) == (len(PROXIES) * len(FAULTS), [])


@pytest.mark.nightly
@pytest.mark.parametrize("language", SDKS)
def test_sdk_replaces_a_silent_connection_after_three_seconds(language, tmp_path):
    """A Kubernetes Service does not close the connections to a frozen pod."""
    program = build_sqs(language, tmp_path)
    with socket.create_server(("127.0.0.1", 0)) as silent, ExitStack() as stack:
        silent.settimeout(BEGIN_SECONDS_MAX)
        port = silent.getsockname()[1]
        url = f"http://127.0.0.1:{port}/000000000000/jobs"
        stack.enter_context(running(program, [url], settings_for(port), tmp_path / "log"))
        times = []
        for _ in range(WORKERS + 1):
            stack.enter_context(silent.accept()[0])
            times.append(time.monotonic())

    # The upper bound includes the SDK's backoff, and is far below the timeout of the long poll.
    assert 2 < times[-1] - times[0] < 6


def test_audit_tells_a_lost_message_and_a_second_enqueue_from_a_redelivery(monkeypatch):
    monkeypatch.setattr("tests.chaos.clients.sqs_clients.ARRIVAL_SECONDS_MAX", 0)
    output = Output()
    for line in ("ok 1 again", "ok 1 twice", "ok 2 lost", "error 2 timeout", "ok 0 a=again b=twice", "ok 0"):
        output.add(line)
    output.add("ok 0 a=again c=twice")

    assert audit(output) == (1, 1)
