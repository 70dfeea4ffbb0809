"""Tests that no queue accepts or reports encryption, or a policy that denies something."""

import json
from xml.etree import ElementTree

import aiohttp
import pytest

from mufakat_server.services.queue.replicated.model.commands import Configure
from tests.services.protocols.sqs.server import Sqs, code_of

ALLOW = {"Effect": "Allow", "Principal": "*", "Action": "sqs:SendMessage", "Resource": "*"}
DENY = {**ALLOW, "Effect": "Deny"}
REFUSED = [
    ("SqsManagedSseEnabled", "true"),
    ("SqsManagedSseEnabled", "True"),
    ("KmsMasterKeyId", "alias/aws/sqs"),
    *(("Policy", json.dumps({"Statement": each})) for each in (DENY, [ALLOW, DENY], [{"effect": "deny"}], [[DENY]])),
]


async def attributes_of(sqs: Sqs, url: str) -> dict[str, str]:
    return dict((await sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"]))["Attributes"])


async def query_error(sqs: Sqs, **form: str) -> tuple[int, str | None]:
    async with aiohttp.request("POST", f"http://127.0.0.1:{sqs.port}/", data=form) as response:
        return response.status, ElementTree.fromstring(await response.read()).findtext(".//{*}Code")


async def test_protection_is_refused_in_both_protocols_and_changes_nothing(sqs: Sqs) -> None:
    url = await sqs.queue()
    before = await attributes_of(sqs, url)

    for name, text in REFUSED:
        attributes = {"DelaySeconds": "5", name: text}
        for operation, target in (
            ("CreateQueue", {"QueueName": "new"}),
            ("CreateQueue", {"QueueName": "jobs"}),
            ("SetQueueAttributes", {"QueueUrl": url}),
        ):
            send = sqs.create_queue if operation == "CreateQueue" else sqs.set_queue_attributes
            form = {"Action": operation, "Attribute.1.Name": name, "Attribute.1.Value": text, **target}
            assert "InvalidAttributeValue" == await code_of(send(Attributes=attributes, **target))
            assert (400, "InvalidAttributeValue") == await query_error(sqs, **form)

    assert [url] == (await sqs.list_queues())["QueueUrls"]
    assert before == await attributes_of(sqs, url)


async def test_encryption_can_be_turned_off_and_a_policy_can_allow(sqs: Sqs) -> None:
    wanted = {"SqsManagedSseEnabled": "false", "KmsMasterKeyId": "", "Policy": json.dumps({"Statement": [ALLOW]})}

    url = await sqs.queue(**wanted)
    await sqs.set_queue_attributes(QueueUrl=url, Attributes=wanted)

    found = await attributes_of(sqs, url)
    assert wanted == {name: found.get(name, "") for name in wanted}


@pytest.mark.parametrize(("name", "text"), [REFUSED[0], REFUSED[2], REFUSED[4]], ids=["SSE", "KMS", "Policy"])
async def test_protection_that_an_earlier_release_stored_is_not_reported(sqs: Sqs, name: str, text: str) -> None:
    url = await sqs.queue()
    before = await attributes_of(sqs, url)

    sqs.node.log.apply(Configure("jobs", labels=((f"sqs/{name}", text),)))

    assert before == await attributes_of(sqs, url)
    assert url == await sqs.queue(SqsManagedSseEnabled="false")
    await sqs.add_permission(QueueUrl=url, Label="shop", AWSAccountIds=["1"], Actions=["SendMessage"])
    assert ["shop"] == [each["Sid"] for each in json.loads((await attributes_of(sqs, url))["Policy"])["Statement"]]
