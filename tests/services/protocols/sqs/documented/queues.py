"""Rows for the operations on queues: attributes, tags, permissions and move tasks."""

import json
from unittest.mock import ANY

from tests.services.protocols.sqs.documented import (
    ABSENT,
    API,
    API_AND_TEXT,
    DEAD,
    EMULATORS,
    FIFO,
    GUIDE,
    JOBS,
    MISSING,
    NEW,
    ORIGIN,
    RECORDED,
    Error,
    Row,
    arn,
    invalid,
    invalid_value,
    missing,
    prefixed,
)

NO_QUEUE = prefixed("NonExistentQueue", "The specified queue does not exist.")
BAD_NAME = invalid("Can only include alphanumeric characters, hyphens, or underscores. 1 to 80 in length")
BAD_FIFO_NAME = invalid(
    "The name of a FIFO queue can only include alphanumeric characters, hyphens, or underscores, must end with .fifo "
    "suffix and be 1 to 80 in length."
)
PER_GROUP, GROUP_SCOPE = {"FifoThroughputLimit": "perMessageGroupId"}, {"DeduplicationScope": "messageGroup"}
PERMISSION = {**JOBS, "Label": "shop", "AWSAccountIds": ["123456789012"], "Actions": ["SendMessage"]}
FIFTY_TAGS = {f"tag{number}": "value" for number in range(50)}
FROM_DEAD = {"SourceArn": arn("dead")}
#: The lowest and the highest value of each numeric attribute.
RANGES = {
    "DelaySeconds": (0, 900),
    "MaximumMessageSize": (1_024, 1_048_576),
    "MessageRetentionPeriod": (60, 1_209_600),
    "ReceiveMessageWaitTimeSeconds": (0, 20),
    "VisibilityTimeout": (0, 43_200),
    "KmsDataKeyReusePeriodSeconds": (60, 86_400),
}


def create(name="new", **attributes):
    return {"QueueName": name, "Attributes": attributes}


def setting(queue=JOBS, **attributes):
    return {**queue, "Attributes": attributes}


def getting(queue=JOBS):
    return "GetQueueAttributes", {**queue, "AttributeNames": ["All"]}


def has(**attributes):
    return {"Attributes": attributes}


def unknown(name):
    return Error("InvalidAttributeName", f"Unknown Attribute {name}.")


def wrong(name, reason=""):
    return Error("InvalidAttributeValue", f"Invalid value for the parameter {name}.{reason and ' Reason: '}{reason}")


def redrive(target="dead", **more):
    return json.dumps({"deadLetterTargetArn": arn(target), **more})


def bad_redrive(name, policy, reason):
    result = invalid_value("RedrivePolicy", policy, reason)
    return Row("SetQueueAttributes", name, setting(RedrivePolicy=policy), result, RECORDED)


def allow(permission, *sources):
    """Returns the input that sets the RedriveAllowPolicy of `dead`."""
    policy = {"redrivePermission": permission, **({"sourceQueueArns": [*map(arn, sources)]} if sources else {})}
    return setting(DEAD, RedriveAllowPolicy=json.dumps(policy))


def policy(*statements):
    """Returns the attribute Policy of `jobs` for statements of the form (label, principal, action)."""
    listed = [
        {"Sid": label, "Effect": "Allow", "Principal": {"AWS": principal}, "Action": action, "Resource": arn("jobs")}
        for label, principal, action in statements
    ]
    # moto has this version, and so had Mufakat's releases. A recording from 2023 differs only in that: 2008-10-17.
    whole = {"Version": "2012-10-17", "Id": f"{arn('jobs')}/SQSDefaultPolicy", "Statement": listed}
    return has(Policy=json.dumps(whole, separators=(",", ":")))


NEEDS_SCOPE = wrong(
    "FifoThroughputLimit",
    "To set FifoThroughputLimit to perMessageGroupId, the DeduplicationScope must be messageGroup.",
)
WITH_DEAD = (("SetQueueAttributes", setting(RedrivePolicy=redrive(maxReceiveCount=2))),)
TAGGED = (("TagQueue", {**JOBS, "Tags": {"a": "1", "b": ""}}),)
TAGS = ("ListQueueTags", JOBS)
SHOP = ("shop", "arn:aws:iam::123456789012:root", "SQS:SendMessage")

CREATING = [
    Row("CreateQueue", "returns the URL", create(), NEW, API),
    Row("CreateQueue", "80 characters", create("a" * 80), {"QueueUrl": ANY}, API),
    Row("CreateQueue", "81 characters", create("a" * 81), BAD_NAME, RECORDED),
    Row("CreateQueue", "a space in the name", create("a b"), BAD_NAME, RECORDED),
    Row("CreateQueue", ".fifo without FifoQueue", create("new.fifo"), BAD_NAME, RECORDED),
    Row("CreateQueue", "FifoQueue without .fifo", create(FifoQueue="true"), BAD_FIFO_NAME, RECORDED),
    Row("CreateQueue", ".fifo counts as 5 of 80", create("a" * 76 + ".fifo", FifoQueue="true"), invalid(), GUIDE),
    Row("CreateQueue", "booleans as in the Python example",
        create("new.fifo", FifoQueue="True", ContentBasedDeduplication="True"),
        has(FifoQueue="true", ContentBasedDeduplication="true"), GUIDE,
        check=getting({"QueueUrl": NEW["QueueUrl"] + ".fifo"})),
    Row("CreateQueue", "defaults", create(),
        has(DelaySeconds="0", MaximumMessageSize="1048576", MessageRetentionPeriod="345600", VisibilityTimeout="30",
            ReceiveMessageWaitTimeSeconds="0", QueueArn=arn("new"), CreatedTimestamp=ANY, LastModifiedTimestamp=ANY,
            Policy=ABSENT, RedrivePolicy=ABSENT, FifoQueue=ABSENT, KmsDataKeyReusePeriodSeconds=ABSENT),
        API, check=getting(NEW)),
    Row("CreateQueue", "again with the same attributes", create("jobs", VisibilityTimeout="30"), JOBS, API),
    Row("CreateQueue", "again with another attribute", create("jobs", DelaySeconds="1"),
        Error("QueueAlreadyExists",
              "A queue already exists with the same name and a different value for attribute DelaySeconds"),
        RECORDED),
    Row("CreateQueue", "unknown attribute", create(Colour="red"), unknown("Colour"), RECORDED),
    Row("CreateQueue", "again with an unknown attribute", create("jobs", Colour="red"), unknown("Colour"), EMULATORS),
    Row("CreateQueue", "deduplication in a standard queue", create(ContentBasedDeduplication="true"),
        unknown("ContentBasedDeduplication"), RECORDED),
    Row("CreateQueue", "DeduplicationScope in a standard queue", create(**GROUP_SCOPE),
        Error("InvalidAttributeName", "You can specify the DeduplicationScope only when FifoQueue is set to true."),
        RECORDED),
    Row("CreateQueue", "throughput limit without its scope", create("new.fifo", FifoQueue="true", **PER_GROUP),
        NEEDS_SCOPE, RECORDED),
    Row("CreateQueue", "high throughput", create("new.fifo", FifoQueue="true", **PER_GROUP, **GROUP_SCOPE),
        {"QueueUrl": ANY}, API),
    Row("CreateQueue", "tags", {**create(), "tags": {"a": "1"}}, {"Tags": {"a": "1"}}, API,
        check=("ListQueueTags", NEW)),
    Row("CreateQueue", "51 tags", {**create(), "tags": {**FIFTY_TAGS, "a": "1"}},
        invalid("Too many tags added for queue new."), EMULATORS),
    Row("GetQueueUrl", "existing queue", {"QueueName": "jobs"}, JOBS, API),
    Row("GetQueueUrl", "names are case-sensitive", {"QueueName": "Jobs"}, NO_QUEUE, RECORDED),
    Row("DeleteQueue", "removes the queue", JOBS, NO_QUEUE, API_AND_TEXT, check=getting()),
    Row("ListQueues", "prefix", {"QueueNamePrefix": "jobs"},
        {"QueueUrls": [JOBS["QueueUrl"], FIFO["QueueUrl"]], "NextToken": ABSENT}, API),
    Row("ListQueues", "no match", {"QueueNamePrefix": "x"}, {"QueueUrls": ABSENT}, EMULATORS),
    Row("ListQueues", "first page", {"MaxResults": 1}, {"QueueUrls": [ANY], "NextToken": ANY}, API),
    Row("ListQueues", "MaxResults 1001", {"MaxResults": 1_001}, invalid(), API),
    Row("GetQueueAttributes", "a URL without a queue", {"QueueUrl": f"{ORIGIN}/"},
        Error("InvalidAddress", status=404), API),
    *(
        Row(operation, "missing queue", {**MISSING, **more}, NO_QUEUE, API_AND_TEXT)
        for operation, more in {
            "AddPermission": {**PERMISSION, **MISSING},
            "ChangeMessageVisibility": {"ReceiptHandle": "1-1", "VisibilityTimeout": 1},
            "ChangeMessageVisibilityBatch": {"Entries": [{"Id": "a", "ReceiptHandle": "1-1"}]},
            "DeleteMessage": {"ReceiptHandle": "1-1"},
            "DeleteMessageBatch": {"Entries": [{"Id": "a", "ReceiptHandle": "1-1"}]},
            "DeleteQueue": {},
            "GetQueueAttributes": {},
            "ListDeadLetterSourceQueues": {},
            "ListQueueTags": {},
            "PurgeQueue": {},
            "ReceiveMessage": {},
            "RemovePermission": {"Label": "shop"},
            "SendMessage": {"MessageBody": "1"},
            "SendMessageBatch": {"Entries": [{"Id": "a", "MessageBody": "1"}]},
            "SetQueueAttributes": {"Attributes": {"DelaySeconds": "1"}},
            "TagQueue": {"Tags": {"a": "1"}},
            "UntagQueue": {"TagKeys": ["a"]},
        }.items()
    ),
]  # fmt: skip

ATTRIBUTES = [
    Row("GetQueueAttributes", "no names", JOBS, {"Attributes": ABSENT}, API),
    Row("GetQueueAttributes", "one name", {**JOBS, "AttributeNames": ["QueueArn"]},
        has(QueueArn=arn("jobs"), DelaySeconds=ABSENT), API),
    Row("GetQueueAttributes", "unknown name", {**JOBS, "AttributeNames": ["Colour"]}, unknown("Colour"), EMULATORS),
    Row("GetQueueAttributes", "defaults of a FIFO queue", getting(FIFO)[1],
        has(FifoQueue="true", DeduplicationScope="queue", FifoThroughputLimit="perQueue"), RECORDED),
    *(
        Row("SetQueueAttributes", f"{name} {value}", setting(**{name: str(value)}), has(**{name: str(value)}), API,
            check=getting())
        for name, values in RANGES.items() for value in values
    ),
    *(
        Row("SetQueueAttributes", f"{name} {value}", setting(**{name: str(value)}), wrong(name), API_AND_TEXT)
        for name, (lowest, highest) in RANGES.items() for value in (lowest - 1, highest + 1)
    ),
    Row("SetQueueAttributes", "not a number", setting(DelaySeconds="a"), Error("InvalidAttributeValue"), API),
    Row("SetQueueAttributes", "read-only attribute", setting(QueueArn="a"), unknown("QueueArn"), EMULATORS),
    Row("SetQueueAttributes", "standard to FIFO", setting(FifoQueue="true"), unknown("FifoQueue"), RECORDED),
    Row("SetQueueAttributes", "FIFO to standard", setting(FIFO, FifoQueue="false"),
        wrong("FifoQueue", "Modifying queue type is not supported."), RECORDED),
    Row("SetQueueAttributes", "throughput limit without its scope", setting(FIFO, **PER_GROUP), NEEDS_SCOPE,
        RECORDED),
    Row("SetQueueAttributes", "throughput limit after its scope", setting(FIFO, **PER_GROUP), has(**PER_GROUP), API,
        before=(("SetQueueAttributes", setting(FIFO, **GROUP_SCOPE)),), check=getting(FIFO)),
    Row("SetQueueAttributes", "scope removed from high throughput", setting(FIFO, DeduplicationScope="queue"),
        NEEDS_SCOPE, API_AND_TEXT, before=(("SetQueueAttributes", setting(FIFO, **GROUP_SCOPE, **PER_GROUP)),)),
    Row("SetQueueAttributes", "Policy is not JSON", setting(Policy="{"), wrong("Policy"), RECORDED),
    Row("SetQueueAttributes", "RedrivePolicy", WITH_DEAD[0][1], has(RedrivePolicy=redrive(maxReceiveCount=2)), API,
        check=getting()),
    Row("SetQueueAttributes", "default maxReceiveCount", setting(RedrivePolicy=redrive()),
        has(RedrivePolicy=redrive(maxReceiveCount=10)), API, check=getting()),
    Row("SetQueueAttributes", "empty RedrivePolicy", setting(RedrivePolicy=""), has(RedrivePolicy=ABSENT), EMULATORS,
        before=WITH_DEAD, check=getting()),
    bad_redrive("maxReceiveCount 0", redrive(maxReceiveCount=0),
                "Invalid value for maxReceiveCount: 0, valid values are from 1 to 1000 both inclusive."),
    bad_redrive("target is not an ARN", '{"deadLetterTargetArn": "dead"}', "Invalid value for deadLetterTargetArn."),
    bad_redrive("target of another type", redrive("jobs.fifo"),
                "Dead-letter queue must be same type of queue as the source.."),
    Row("SetQueueAttributes", "missing target", setting(RedrivePolicy=redrive("missing")), invalid(), RECORDED),
    *(
        Row("SetQueueAttributes", f"RedrivePolicy with {name}", WITH_DEAD[0][1], result, API,
            before=(("SetQueueAttributes", allowed),), check=None if isinstance(result, Error) else getting())
        for name, allowed, result in (
            ("allowAll", allow("allowAll"), has(RedrivePolicy=ANY)),
            ("denyAll", allow("denyAll"), invalid()),
            ("byQueue and this queue", allow("byQueue", "jobs"), has(RedrivePolicy=ANY)),
            ("byQueue and another queue", allow("byQueue", "other"), invalid()),
        )
    ),
    Row("SetQueueAttributes", "unknown redrivePermission", allow("some"), invalid(), API),
    Row("SetQueueAttributes", "sourceQueueArns without byQueue", allow("allowAll", "jobs"), invalid(), API),
    Row("SetQueueAttributes", "11 sourceQueueArns", allow("byQueue", *"abcdefghijk"), invalid(), API),
    Row("ListDeadLetterSourceQueues", "one source", DEAD, {"queueUrls": [JOBS["QueueUrl"]]}, API, before=WITH_DEAD),
    Row("ListDeadLetterSourceQueues", "no source", DEAD, {"queueUrls": []}, API),
]  # fmt: skip

TAGS_AND_PERMISSIONS = [
    Row("ListQueueTags", "no tags", JOBS, {"Tags": ABSENT}, EMULATORS),
    Row("TagQueue", "overwrites a key", {**JOBS, "Tags": {"a": "2", "A": "3"}},
        {"Tags": {"a": "2", "A": "3", "b": ""}}, API, before=TAGGED, check=TAGS),
    Row("TagQueue", "no tags", {**JOBS, "Tags": {}}, missing("Tags"), EMULATORS),
    Row("TagQueue", "50 tags", {**JOBS, "Tags": FIFTY_TAGS}, {"Tags": FIFTY_TAGS}, GUIDE, check=TAGS),
    Row("TagQueue", "52 tags in two requests", {**JOBS, "Tags": FIFTY_TAGS},
        invalid("Too many tags added for queue jobs."), EMULATORS, before=TAGGED),
    Row("TagQueue", "key of 129 characters", {**JOBS, "Tags": {"k" * 129: ""}}, invalid(), GUIDE),
    Row("TagQueue", "value of 257 characters", {**JOBS, "Tags": {"k": "v" * 257}}, invalid(), GUIDE),
    Row("TagQueue", "reserved prefix", {**JOBS, "Tags": {"aws:k": ""}}, invalid(), GUIDE),
    Row("UntagQueue", "ignores a missing key", {**JOBS, "TagKeys": ["a", "c"]}, {"Tags": {"a": ABSENT, "b": ""}},
        RECORDED, before=TAGGED, check=TAGS),
    Row("AddPermission", "one account and action", PERMISSION, policy(SHOP), EMULATORS, check=getting()),
    Row("AddPermission", "several accounts and actions",
        {**JOBS, "Label": "two", "AWSAccountIds": ["111111111111", "222222222222"], "Actions": ["*", "PurgeQueue"]},
        policy(SHOP, ("two", ["arn:aws:iam::111111111111:root", "arn:aws:iam::222222222222:root"],
                      ["SQS:*", "SQS:PurgeQueue"])),
        EMULATORS, before=(("AddPermission", PERMISSION),), check=getting()),
    Row("AddPermission", "label exists", PERMISSION, invalid_value("Label", "shop", "Already exists."), RECORDED,
        before=(("AddPermission", PERMISSION),)),
    Row("AddPermission", "a space in the label", {**PERMISSION, "Label": "a b"}, invalid(), API),
    Row("AddPermission", "no actions", {**PERMISSION, "Actions": []}, missing("Actions"), EMULATORS),
    Row("AddPermission", "unknown action", {**PERMISSION, "Actions": ["Fly"]},
        invalid_value("ActionName", "SQS:Fly", "Please refer to the appropriate WSDL for a list of valid actions."),
        EMULATORS),
    Row("AddPermission", "eight actions", {**PERMISSION, "Actions": ["SendMessage"] * 8},
        Error("OverLimit", status=403), API),
    Row("AddPermission", "policy over 8,192 bytes", {**PERMISSION, "AWSAccountIds": ["123456789012"] * 300},
        Error("OverLimit", status=403), GUIDE),
    Row("RemovePermission", "last statement", {**JOBS, "Label": "shop"}, has(Policy=ABSENT), RECORDED,
        before=(("AddPermission", PERMISSION),), check=getting()),
    Row("RemovePermission", "unknown label", {**JOBS, "Label": "shop"},
        invalid_value("Label", "shop", "can't find label."), RECORDED),
]  # fmt: skip


def not_found(parameter):
    text = f"The resource that you specified for the {parameter} parameter doesn't exist."
    return Error("ResourceNotFoundException", text, 404)


MOVE_TASKS = [
    Row("StartMessageMoveTask", "returns a handle", FROM_DEAD, {"TaskHandle": ANY}, API, before=WITH_DEAD),
    Row("StartMessageMoveTask", "blank destination", {**FROM_DEAD, "DestinationArn": ""}, {"TaskHandle": ANY}, API,
        before=WITH_DEAD),
    Row("StartMessageMoveTask", "not a dead-letter queue", FROM_DEAD,
        invalid("Source queue must be configured as a Dead Letter Queue."), EMULATORS),
    Row("StartMessageMoveTask", "missing source", {"SourceArn": arn("missing")}, not_found("SourceArn"), EMULATORS),
    Row("StartMessageMoveTask", "missing destination", {**FROM_DEAD, "DestinationArn": arn("missing")},
        not_found("DestinationArn"), EMULATORS, before=WITH_DEAD),
    Row("StartMessageMoveTask", "501 per second", {**FROM_DEAD, "MaxNumberOfMessagesPerSecond": 501}, invalid(), API,
        before=WITH_DEAD),
    Row("ListMessageMoveTasks", "not an ARN", {"SourceArn": "dead"},
        invalid("You must use this format to specify the SourceArn: "
                "arn:<partition>:<service>:<region>:<account-id>:<resource-id>"), EMULATORS),
    Row("ListMessageMoveTasks", "missing source", {"SourceArn": arn("missing")}, not_found("SourceArn"), EMULATORS),
    Row("ListMessageMoveTasks", "MaxResults 11", {**FROM_DEAD, "MaxResults": 11}, invalid(), API),
    Row("CancelMessageMoveTask", "unknown task", {"TaskHandle": "7"},
        Error("ResourceNotFoundException", "Task does not exist.", 404), EMULATORS),
]  # fmt: skip

ROWS = [*CREATING, *ATTRIBUTES, *TAGS_AND_PERMISSIONS, *MOVE_TASKS]
