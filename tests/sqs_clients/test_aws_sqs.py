"""Tests `aws sqs`, as it is used interactively and in shell scripts.

The test passes `--endpoint-url`, because version 1 of the CLI ignores the endpoint variable for AWS regions.
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.tools import kill_process_of
from tests.languages import fetch_python
from tests.sqs_clients.work import settings_for

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture(scope="module")
def awscli(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return fetch_python("awscli==1.46.3", tmp_path_factory.mktemp("awscli"))


def test_aws_cli_keeps_working_after_a_leader_failure(awscli, combined):
    victim = combined.leader("queue")
    port = combined.ports(without=victim)[0]

    def aws(*words: str) -> Any:
        done = subprocess.run(
            [sys.executable, "-m", "awscli", "--endpoint-url", f"http://127.0.0.1:{port}", "sqs", *words],
            env={**os.environ, **settings_for(port), "PYTHONPATH": str(awscli)},
            stdout=subprocess.PIPE,
            text=True,
            timeout=60,
            check=True,
        )
        return json.loads(done.stdout or "null")

    created = aws("create-queue", "--queue-name", "jobs", "--attributes", "VisibilityTimeout=600")
    jobs = ("--queue-url", created["QueueUrl"])
    sent = aws("send-message", *jobs, "--message-body", "halo dunia")
    kill_process_of(combined, victim)

    (message,) = aws("receive-message", *jobs, "--wait-time-seconds", "5")["Messages"]
    assert (sent["MessageId"], "halo dunia") == (message["MessageId"], message["Body"])
    told = aws("get-queue-attributes", *jobs, "--attribute-names", "All")["Attributes"]
    assert ("600", "0", "1") == (
        told["VisibilityTimeout"],
        told["ApproximateNumberOfMessages"],
        told["ApproximateNumberOfMessagesNotVisible"],
    )
    assert aws("delete-message", *jobs, "--receipt-handle", message["ReceiptHandle"]) is None
    assert [created["QueueUrl"]] == aws("list-queues", "--queue-name-prefix", "jo")["QueueUrls"]
    assert aws("receive-message", *jobs) is None
