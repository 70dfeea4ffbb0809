"""Rows for the operations that send, receive and delete messages."""

from unittest.mock import ANY

from tests.services.protocols.sqs.documented import (
    ABSENT,
    API,
    API_AND_TEXT,
    DEAD,
    EMULATORS,
    FIFO,
    FIRST,
    GUIDE,
    JOBS,
    PLAIN_FIFO,
    RECORDED,
    SECOND,
    Error,
    Row,
    arn,
    invalid,
    invalid_value,
    missing,
    prefixed,
)
from tests.services.protocols.sqs.documented.queues import FROM_DEAD, GROUP_SCOPE, WITH_DEAD, getting, has, setting

MIB = 1 << 20
NOTHING = {"Messages": ABSENT}
NEEDS_DEDUPLICATION = invalid(
    "The queue should either have ContentBasedDeduplication enabled or MessageDeduplicationId provided explicitly"
)
EXPIRED = invalid_value("ReceiptHandle", FIRST, "The receipt handle has expired.")


def message(body="1", queue=JOBS, **more):
    return {**queue, "MessageBody": body, **more}


def text(value, kind="String"):
    return {"DataType": kind, "StringValue": value}


def with_attributes(attributes, body="1"):
    return message(body, MessageAttributes=attributes)


def sent(*bodies):
    """Returns steps that send to `jobs`."""
    return tuple(("SendMessage", message(body)) for body in bodies)


def ordered(*bodies, **more):
    """Returns steps that send to `jobs.fifo`. The first letter of a body is its message group."""
    return tuple(("SendMessage", message(body, FIFO, MessageGroupId=body[0], **more)) for body in bodies)


def receive(queue=JOBS, count=10, **more):
    return "ReceiveMessage", {**queue, "MaxNumberOfMessages": count, **more}


def bodies(*texts):
    return {"Messages": [{"Body": each} for each in texts]}


def handle(queue=JOBS, which=FIRST, **more):
    return {**queue, "ReceiptHandle": which, **more}


def batch(queue, *entries):
    return {**queue, "Entries": [{"Id": str(number), **each} for number, each in enumerate(entries)]}


def outcome(successful, failed):
    """Returns the result of a batch. `failed` maps each id to its code, or to its code and text."""
    errors = [
        {"Id": id, "SenderFault": True, **dict(zip(("Code", "Message"), error, strict=False))}
        for id, error in failed.items()
    ]
    return {"Successful": [{"Id": each} for each in successful], "Failed": errors}


def receiving(name, step, result, source, *before):
    return Row(step[0], name, step[1], result, source, before)


SENDING = [
    Row("SendMessage", "MD5 of the body", message("test"),
        {"MD5OfMessageBody": "098f6bcd4621d373cade4e832627b4f6", "MessageId": ANY, "SequenceNumber": ABSENT},
        RECORDED),
    Row("SendMessage", "MD5 of the attributes", with_attributes({"Foo": text("Bar")}),
        {"MD5OfMessageAttributes": "ae7155c6026991b6d54b11589678bf9c"}, RECORDED),
    Row("SendMessage", "empty body", message(""), missing("MessageBody"), EMULATORS),
    Row("SendMessage", "no body", JOBS, missing("MessageBody"), EMULATORS),
    Row("SendMessage", "1 MiB", message("x" * MIB), bodies("x" * MIB), API, check=receive()),
    Row("SendMessage", "1 MiB that JSON escapes", message("é" * (MIB // 2)), bodies("é" * (MIB // 2)), API,
        check=receive()),
    Row("SendMessage", "1 MiB and an attribute", with_attributes({"a": text("b")}, "x" * MIB),
        invalid("One or more parameters are invalid. Reason: Message must be shorter than 1048576 bytes."), RECORDED),
    Row("SendMessage", "over MaximumMessageSize", message("x" * 1_025),
        invalid("One or more parameters are invalid. Reason: Message must be shorter than 1024 bytes."), RECORDED,
        before=(("SetQueueAttributes", setting(MaximumMessageSize="1024")),)),
    Row("SendMessage", "the trace header has no size",
        message("x" * MIB, MessageSystemAttributes={"AWSTraceHeader": text("Root=1")}), {"MessageId": ANY}, API),
    Row("SendMessage", "another system attribute", message(MessageSystemAttributes={"Other": text("1")}), invalid(),
        API),
    Row("SendMessage", "control character", message("\x01"), Error("InvalidMessageContents"), API),
    Row("SendMessage", "DelaySeconds 901", message(DelaySeconds=901), invalid(), API),
    Row("SendMessage", "delayed", message(DelaySeconds=900), has(ApproximateNumberOfMessagesDelayed="1"), API,
        check=getting()),
    Row("SendMessage", "DelaySeconds 0 overrides the queue", message(DelaySeconds=0), bodies("1"), GUIDE,
        before=(("SetQueueAttributes", setting(DelaySeconds="60")),), check=receive()),
    Row("SendMessage", "11 attributes", with_attributes({name: text("1") for name in "abcdefghijk"}), invalid(),
        GUIDE),
    *(
        Row("SendMessage", f"attribute name {name[:10]}", with_attributes({name: text("1")}), invalid(), API)
        for name in ("AWS.a", "amazon.a", ".a", "a.", "a..b", "a b", "a" * 257)
    ),
    Row("SendMessage", "empty attribute", with_attributes({"a": text("")}),
        invalid("Message (user) attribute 'a' must contain a non-empty value of type 'String'."), RECORDED),
    Row("SendMessage", "control character in an attribute", with_attributes({"a": text("\x01")}), invalid(),
        EMULATORS),
    Row("SendMessage", "unknown attribute type", with_attributes({"a": text("1", "Date")}), invalid(), API),
    Row("SendMessage", "Number that is text", with_attributes({"a": text("one", "Number")}), invalid(), GUIDE),
    Row("SendMessage", "group in a standard queue", message(MessageGroupId="a"), {"MessageId": ANY}, API),
    Row("SendMessage", "deduplication id in a standard queue", message(MessageDeduplicationId="a"), invalid(),
        EMULATORS),
    Row("SendMessage", "FIFO", ordered("a1")[0][1], {"SequenceNumber": ANY}, API),
    Row("SendMessage", "FIFO without a group", message("1", FIFO), missing("MessageGroupId"), RECORDED),
    Row("SendMessage", "FIFO without deduplication", message("1", PLAIN_FIFO, MessageGroupId="a"),
        NEEDS_DEDUPLICATION,
        RECORDED),
    Row("SendMessage", "a space in the group", message("1", FIFO, MessageGroupId="a b"),
        invalid_value("MessageGroupId", "a b",
                      "MessageGroupId can only include alphanumeric and punctuation characters. 1 to 128 in length."),
        RECORDED),
    Row("SendMessage", "FIFO with a delay", ordered("a1", DelaySeconds=2)[0][1],
        invalid_value("DelaySeconds", 2, "The request include parameter that is not valid for this queue type."),
        RECORDED),
    receiving("a duplicate body", receive(FIFO), bodies("a1"), API, *ordered("a1", "a1")),
    receiving("a duplicate id in another group", receive(FIFO), bodies("a1"), RECORDED,
              *ordered("a1", "b1", MessageDeduplicationId="x")),
    receiving("a duplicate id with the scope messageGroup", receive(FIFO), bodies("a1", "b1"), API,
              ("SetQueueAttributes", setting(FIFO, **GROUP_SCOPE)), *ordered("a1", "b1", MessageDeduplicationId="x")),
    receiving("a duplicate of a deleted message", receive(FIFO), NOTHING, API,
              *ordered("a1"), receive(FIFO), ("DeleteMessage", handle(FIFO)), *ordered("a1")),
    receiving("a duplicate after five minutes", receive(FIFO), bodies("a1", "a1"), API,
              *ordered("a1"), ("wait", 300), *ordered("a1")),
]  # fmt: skip

#: A valid entry of each batch operation.
ENTRIES = {
    "SendMessageBatch": {"MessageBody": "1"},
    "DeleteMessageBatch": {"ReceiptHandle": "1-1"},
    "ChangeMessageVisibilityBatch": {"ReceiptHandle": "1-1", "VisibilityTimeout": 1},
}
BAD_ID = prefixed(
    "InvalidBatchEntryId",
    "A batch entry id can only contain alphanumeric characters, hyphens and underscores. It can be at most 80 "
    "letters long.",
)
TOO_MANY = prefixed("TooManyEntriesInBatchRequest", "Maximum number of entries per request are 10. You have sent 11.")
IN_A = {"MessageBody": "a1", "MessageGroupId": "a"}

BATCHES = [
    *(
        Row(operation, name, batch(JOBS, *entries), result, source)
        for operation, entry in ENTRIES.items()
        for name, entries, result, source in (
            ("no entries", [], prefixed("EmptyBatchRequest"), API),
            ("11 entries", [entry] * 11, TOO_MANY, RECORDED),
            ("the same id twice", [{**entry, "Id": "a"}] * 2, prefixed("BatchEntryIdsNotDistinct"), API),
            ("a colon in an id", [{**entry, "Id": "a:b"}], BAD_ID, RECORDED),
            ("an id of 81 characters", [{**entry, "Id": "a" * 81}], BAD_ID, RECORDED),
        )
    ),
    Row("SendMessageBatch", "invalid entries fail separately",
        batch(JOBS, {"MessageBody": "1"}, {"MessageBody": "1", "DelaySeconds": 901}, {"MessageBody": "\x01"}),
        outcome("0", {"1": ["InvalidParameterValue"], "2": ["InvalidMessageContents"]}), API),
    Row("SendMessageBatch", "1 MiB that JSON escapes", batch(JOBS, *[{"MessageBody": "😀" * (MIB // 32)}] * 8),
        outcome("01234567", {}), API),
    Row("SendMessageBatch", "one byte too many", batch(JOBS, {"MessageBody": "x" * MIB}, {"MessageBody": "x"}),
        prefixed("BatchRequestTooLong", "Batch requests cannot be longer than 1048576 bytes. You have sent 1048577 "
                 "bytes."), RECORDED),
    Row("SendMessageBatch", "one entry over 1 MiB", batch(JOBS, {"MessageBody": "x" * (MIB + 1)}),
        prefixed("BatchRequestTooLong"), API),
    Row("SendMessageBatch", "10 MiB", batch(JOBS, *[{"MessageBody": "x" * MIB}] * 10),
        prefixed("BatchRequestTooLong"),
        API),
    Row("SendMessageBatch", "FIFO keeps the order", batch(FIFO, IN_A, {**IN_A, "MessageBody": "a2"}),
        bodies("a1", "a2"), API, check=receive(FIFO)),
    Row("SendMessageBatch", "FIFO without a group", batch(FIFO, IN_A, {"MessageBody": "a2"}),
        invalid("The request must contain the parameter MessageGroupId."), RECORDED),
    Row("SendMessageBatch", "FIFO without deduplication",
        batch(PLAIN_FIFO, {**IN_A, "MessageDeduplicationId": "1"}, IN_A), NEEDS_DEDUPLICATION, RECORDED),
]  # fmt: skip

NAMES = ("General", "Hello", "Help.Me")
NAMED = ("SendMessage", with_attributes({name: text("1") for name in NAMES}))
ATTEMPT = receive(FIFO, ReceiveRequestAttemptId="attempt")
FAILED = (*WITH_DEAD, *sent("1"), receive(), ("wait", 30), receive(), ("wait", 30), receive())
MOVING = (*FAILED, ("StartMessageMoveTask", FROM_DEAD))
AT_THE_LIMIT = (("limit", 1), *sent("1", "2"), *ordered("a1", "b1"), receive(), receive(FIFO))


def selecting(wanted, names):
    attributes = {name: text("1") if name in names else ABSENT for name in NAMES} if names else ABSENT
    result = {"Messages": [{"MessageAttributes": attributes}]}
    return receiving(
        f"MessageAttributeNames {wanted}", receive(MessageAttributeNames=wanted), result, RECORDED, NAMED
    )


RECEIVING = [
    receiving("empty queue", receive(), NOTHING, API),
    receiving("one message by default", ("ReceiveMessage", JOBS), bodies(ANY), API, *sent("1", "2")),
    receiving("0 messages", receive(count=0), invalid(), API),
    receiving("11 messages", receive(count=11),
              invalid_value("MaxNumberOfMessages", 11, "Must be between 1 and 10, if provided."), RECORDED),
    receiving("WaitTimeSeconds 21", receive(WaitTimeSeconds=21),
              invalid_value("WaitTimeSeconds", 21, "Must be >= 0 and <= 20, if provided."), EMULATORS),
    receiving("VisibilityTimeout 43201", receive(VisibilityTimeout=43_201), invalid(), API),
    receiving("hidden for 30 s", receive(), NOTHING, API, *sent("1"), receive(), ("wait", 29)),
    receiving("visible after 30 s", receive(AttributeNames=["ApproximateReceiveCount"]),
              {"Messages": [{"Attributes": {"ApproximateReceiveCount": "2", "SenderId": ABSENT}}]}, API,
              *sent("1"), receive(), ("wait", 30)),
    receiving("own VisibilityTimeout", receive(), bodies("1"), API,
              *sent("1"), receive(VisibilityTimeout=5), ("wait", 5)),
    receiving("after the delay", receive(), bodies("1"), API, ("SendMessage", message(DelaySeconds=9)), ("wait", 9)),
    receiving("after the retention period", receive(), NOTHING, API,
              ("SetQueueAttributes", setting(JOBS, MessageRetentionPeriod="345600")), *sent("1"), ("wait", 345_600)),
    receiving("after a purge", receive(), NOTHING, API,
              *sent("1", "2"), receive(count=1), ("PurgeQueue", JOBS), ("wait", 30)),
    receiving("from the dead-letter queue", receive(DEAD, MessageSystemAttributeNames=["All"]),
              {"Messages": [{"Body": "1", "Attributes": {"DeadLetterQueueSourceArn": arn("jobs")}}]}, API,
              *FAILED),
    receiving("a longer retention period applies to dead letters", receive(DEAD), bodies("1"), API,
              ("SetQueueAttributes", setting(DEAD, MessageRetentionPeriod="120")), *FAILED,
              ("SetQueueAttributes", setting(DEAD, MessageRetentionPeriod="600")), ("wait", 300)),
    receiving("a shorter retention period applies to dead letters", receive(DEAD), NOTHING, API,
              *FAILED, ("SetQueueAttributes", setting(DEAD, MessageRetentionPeriod="60")), ("wait", 60)),
    receiving("a moved dead letter has a new retention period", receive(), bodies("1"), GUIDE,
              ("SetQueueAttributes", setting(DEAD, MessageRetentionPeriod="120")), *MOVING, ("move", 1),
              ("wait", 300)),
    selecting([], ()),
    selecting(["All"], NAMES),
    selecting(["*"], NAMES),
    selecting([".*"], NAMES),
    selecting(["Hello", "Other"], ["Hello"]),
    selecting(["Hel.*"], ["Hello", "Help.Me"]),
    selecting(["AWS."], ()),
    receiving("system attributes of a FIFO message", receive(FIFO, MessageSystemAttributeNames=["All"]),
              {"Messages": [{"Attributes": {
                  "MessageGroupId": "a", "MessageDeduplicationId": "x", "SequenceNumber": ANY, "SenderId": ANY,
                  "SentTimestamp": ANY, "ApproximateFirstReceiveTimestamp": ANY, "ApproximateReceiveCount": "1",
              }}]}, RECORDED, *ordered("a1", MessageDeduplicationId="x")),
    receiving("FIFO fills the batch from one group", receive(FIFO, 3), bodies("a1", "a2", "a3"), GUIDE,
              *ordered("a1", "b1", "c1", "a2", "b2", "a3", "a4")),
    receiving("FIFO continues with the next group", receive(FIFO), bodies("a1", "a2", "b1", "b2", "c1"), GUIDE,
              *ordered("a1", "b1", "c1", "a2", "b2")),
    receiving("FIFO blocks a group that is in flight", receive(FIFO), bodies("b1"), API,
              *ordered("a1", "a2", "a3", "b1"), receive(FIFO, 2), ("DeleteMessage", handle(FIFO))),
    receiving("FIFO redelivers in order", receive(FIFO), bodies("a1", "a2", "a3"), GUIDE,
              *ordered("a1", "a2", "a3"), receive(FIFO, 2), ("wait", 30)),
    receiving("a retry has the same handles", ATTEMPT,
              {"Messages": [{"Body": "a1", "ReceiptHandle": FIRST}, {"Body": "b1", "ReceiptHandle": SECOND}]}, API,
              *ordered("a1", "b1"), ATTEMPT, ("wait", 20)),
    receiving("a retry resets the visibility timeout", receive(FIFO), NOTHING, API,
              *ordered("a1"), ATTEMPT, ("wait", 20), ATTEMPT, ("wait", 29)),
    receiving("the reset timeout ends", receive(FIFO), bodies("a1"), API,
              *ordered("a1"), ATTEMPT, ("wait", 20), ATTEMPT, ("wait", 30)),
    receiving("a retry after five minutes", ATTEMPT, NOTHING, API,
              ("SetQueueAttributes", setting(FIFO, VisibilityTimeout="600")), *ordered("a1"), ATTEMPT, ("wait", 300)),
    receiving("attempt id of 129 characters", receive(FIFO, ReceiveRequestAttemptId="x" * 129), invalid(), API),
    receiving("in-flight limit, short poll", receive(), Error("OverLimit", status=403), API, *AT_THE_LIMIT),
    receiving("in-flight limit, long poll", receive(WaitTimeSeconds=1), NOTHING, GUIDE, *AT_THE_LIMIT),
    receiving("in-flight limit, FIFO", receive(FIFO), NOTHING, API, *AT_THE_LIMIT),
]  # fmt: skip

IN_FLIGHT = (*sent("1"), receive())
FIFO_IN_FLIGHT = (*ordered("a1"), receive(FIFO))
FIFO_TIMED_OUT = (*FIFO_IN_FLIGHT, ("wait", 30))
EMPTY = has(ApproximateNumberOfMessages="0", ApproximateNumberOfMessagesNotVisible="0")
BAD_HANDLE = 'The input receipt handle "x" is not a valid receipt handle.'

ENDING = [
    Row("DeleteMessage", "in flight", handle(), EMPTY, API, IN_FLIGHT, getting()),
    Row("DeleteMessage", "after the timeout", handle(), EMPTY, RECORDED, (*IN_FLIGHT, ("wait", 30)), getting()),
    Row("DeleteMessage", "an old handle", handle(), {}, API, (*IN_FLIGHT, ("wait", 30), receive())),
    Row("DeleteMessage", "twice", handle(), {}, EMULATORS, (*IN_FLIGHT, ("DeleteMessage", handle()))),
    Row("DeleteMessage", "not a handle", handle(which="x"), Error("ReceiptHandleIsInvalid", status=404), RECORDED),
    Row("DeleteMessage", "FIFO, in flight", handle(FIFO), EMPTY, API, FIFO_IN_FLIGHT, getting(FIFO)),
    Row("DeleteMessage", "FIFO, twice", handle(FIFO), {}, EMULATORS,
        (*FIFO_IN_FLIGHT, ("DeleteMessage", handle(FIFO)))),
    Row("DeleteMessage", "FIFO, after the timeout", handle(FIFO), EXPIRED, RECORDED, FIFO_TIMED_OUT),
    Row("DeleteMessage", "FIFO, received again", handle(FIFO), EXPIRED, RECORDED, (*FIFO_TIMED_OUT, receive(FIFO))),
    Row("DeleteMessage", "FIFO, deleted by the next consumer", handle(FIFO), EXPIRED, API_AND_TEXT,
        (*FIFO_TIMED_OUT, receive(FIFO), ("DeleteMessage", handle(FIFO, SECOND)))),
    Row("DeleteMessage", "FIFO, extended", handle(FIFO), EMPTY, API,
        (*FIFO_IN_FLIGHT, ("ChangeMessageVisibility", handle(FIFO, VisibilityTimeout=60)), ("wait", 45)),
        getting(FIFO)),
    Row("DeleteMessageBatch", "not a handle", batch(JOBS, {"ReceiptHandle": FIRST}, {"ReceiptHandle": "x"}),
        outcome("0", {"1": ["ReceiptHandleIsInvalid", BAD_HANDLE]}), RECORDED, IN_FLIGHT),
    Row("DeleteMessageBatch", "a handle of another queue", batch(DEAD, {"ReceiptHandle": FIRST}),
        outcome("", {"0": ["ReceiptHandleIsInvalid", f'The receipt handle "{FIRST}" is not valid for this queue.']}),
        RECORDED, IN_FLIGHT),
    Row("DeleteMessageBatch", "FIFO, received again",
        batch(FIFO, {"ReceiptHandle": FIRST}, {"ReceiptHandle": SECOND}),
        outcome("1", {"0": ["ReceiptHandleIsInvalid", "The receipt handle has expired"]}), RECORDED,
        (*FIFO_TIMED_OUT, receive(FIFO))),
    Row("ChangeMessageVisibility", "0 makes it visible", handle(VisibilityTimeout=0), bodies("1"), GUIDE, IN_FLIGHT,
        receive()),
    receiving("a changed timeout counts from the change", receive(), NOTHING, API,
              *IN_FLIGHT, ("wait", 25), ("ChangeMessageVisibility", handle(VisibilityTimeout=10)), ("wait", 9)),
    receiving("a changed timeout applies to one delivery", receive(), NOTHING, API,
              *IN_FLIGHT, ("ChangeMessageVisibility", handle(VisibilityTimeout=1)), ("wait", 1), receive(),
              ("wait", 29)),
    Row("ChangeMessageVisibility", "43201 s", handle(VisibilityTimeout=43_201),
        invalid_value("VisibilityTimeout", 43_201, "VisibilityTimeout must be an integer between 0 and 43200."),
        RECORDED, IN_FLIGHT),
    Row("ChangeMessageVisibility", "not in flight", handle(VisibilityTimeout=5), prefixed("MessageNotInflight"), API,
        (*IN_FLIGHT, ("wait", 30))),
    Row("ChangeMessageVisibility", "not a handle", handle(which="x", VisibilityTimeout=5),
        Error("ReceiptHandleIsInvalid", status=404), RECORDED),
    Row("ChangeMessageVisibilityBatch", "not a handle",
        batch(JOBS, {"ReceiptHandle": FIRST, "VisibilityTimeout": 5}, {"ReceiptHandle": "x", "VisibilityTimeout": 5}),
        outcome("0", {"1": ["ReceiptHandleIsInvalid", BAD_HANDLE]}), RECORDED, IN_FLIGHT),
]  # fmt: skip

MOVE_TASKS = [
    Row(
        "ListMessageMoveTasks",
        "running",
        FROM_DEAD,
        {"Results": [{"Status": "RUNNING", "TaskHandle": ANY, "ApproximateNumberOfMessagesToMove": 1}]},
        API,
        MOVING,
    ),
    Row(
        "ListMessageMoveTasks",
        "completed",
        FROM_DEAD,
        {"Results": [{"Status": "COMPLETED", "TaskHandle": ABSENT, "ApproximateNumberOfMessagesMoved": 1}]},
        API,
        (*MOVING, ("move", 1)),
    ),
    Row(
        "CancelMessageMoveTask", "running", {"TaskHandle": "1"}, {"ApproximateNumberOfMessagesMoved": 0}, API, MOVING
    ),
]

ROWS = [*SENDING, *BATCHES, *RECEIVING, *ENDING, *MOVE_TASKS]
