"""Settings for SQS clients, and checks for the messages that they handled during a leader failure."""

import os
from collections.abc import Mapping, Sequence
from typing import Any

import boto3

from tests.cluster.tools import wait_until

#: The number of messages to delete before the leader is killed, and again after that.
ROUNDS = 30

#: A message in a lost response is redelivered after this time.
VISIBILITY_SECONDS = 5


def settings_for(port: int) -> dict[str, str]:
    """Returns environment variables that point every SDK at this node and disable other sources of credentials."""
    return {
        "AWS_ENDPOINT_URL_SQS": f"http://127.0.0.1:{port}",
        "AWS_REGION": "us-east-1",
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": "any",
        "AWS_SECRET_ACCESS_KEY": "any",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "AWS_EC2_METADATA_DISABLED": "true",
    }


def client_of(port: int) -> Any:
    return boto3.client(
        "sqs",
        endpoint_url=f"http://127.0.0.1:{port}",
        region_name="us-east-1",
        aws_access_key_id="any",
        aws_secret_access_key="any",
    )


def create_queue(sqs: Any, name: str) -> str:
    answer = sqs.create_queue(QueueName=name, Attributes={"VisibilityTimeout": str(VISIBILITY_SECONDS)})
    return str(answer["QueueUrl"])


def take_all(sqs: Any, queue: str) -> dict[str, str]:
    """Drains the queue, including in-flight messages, and returns the bodies by message id."""
    taken = {}
    counts = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]

    def is_empty() -> bool:
        for message in sqs.receive_message(QueueUrl=queue, MaxNumberOfMessages=10).get("Messages", []):
            taken[message["MessageId"]] = message["Body"]
            sqs.delete_message(QueueUrl=queue, ReceiptHandle=message["ReceiptHandle"])
        left = sqs.get_queue_attributes(QueueUrl=queue, AttributeNames=counts)["Attributes"]
        return all(left[count] == "0" for count in counts)

    wait_until(is_empty)
    return taken


def judge(told: Mapping[str, Sequence[Sequence[Any]]], left: Mapping[str, str]) -> None:
    """Checks that each acknowledged message was enqueued exactly once, and that no deleted message was redelivered.

    Args:
        told: a program's output. `sent` has `[id, body]`, `received` adds the request time, and `deleted` has `[id,
            acknowledgement time]`.
        left: the result of `take_all` after the program has exited.
    """
    found = {**{each: body for each, body, _ in told["received"]}, **left}
    assert {} == {each: body for each, body in told["sent"] if found.get(each) != body}
    assert len(found) == len(set(found.values())), "a message was enqueued twice"
    deleted = {each: when for each, when in reversed(told["deleted"])}
    assert [] == [each for each, _, asked in told["received"] if asked > deleted.get(each, asked)]
    assert not deleted.keys() & left.keys()
