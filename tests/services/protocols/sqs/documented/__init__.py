"""A table of the documented behaviour of Amazon SQS: operation, input, result and source.

Each row starts with four empty queues. `jobs` and `dead` are standard queues. `jobs.fifo` has content-based
deduplication, and `plain.fifo` does not. docs/clients/sqs.md lists the intended differences, which have no rows.
"""

from typing import Any, NamedTuple

#: Amazon's API reference, as the published service model has it. The model also has the codes and HTTP statuses.
API = "API reference"
GUIDE = "Developer Guide"
#: Responses of Amazon's service that LocalStack (snapshot tests), fanferro, understudy or bug reports have published.
RECORDED = "recorded"
#: The reference describes the error, and a recording of such an error gives its text.
API_AND_TEXT = f"{API}, recorded text"
#: The behaviour of moto or LocalStack, which applications are tested against. No recording confirms it.
EMULATORS = "emulators"

#: Stands for the address of the node under test.
ORIGIN = "http://node"
JOBS, DEAD, FIFO, PLAIN_FIFO, MISSING, NEW = (
    {"QueueUrl": f"{ORIGIN}/000000000000/{name}"}
    for name in ("jobs", "dead", "jobs.fifo", "plain.fifo", "missing", "new")
)
#: Stand for the receipt handles of the first messages that the row has received.
FIRST, SECOND = "<handle 0>", "<handle 1>"
#: In a result, the value of a member that must not be present.
ABSENT = None

#: An operation and its input. The operations "wait" (seconds), "limit" (messages in flight) and "move" (one step
#: of the first move task) are not requests.
Step = tuple[str, Any]


class Error(NamedTuple):
    code: str
    #: None if the source does not give the text.
    text: str | None = None
    status: int = 400


class Row(NamedTuple):
    operation: str
    name: str
    input: dict[str, Any]
    #: An error, or members of the response. A list must match completely, and a dict may have further members.
    result: Error | dict[str, Any]
    source: str
    #: The steps before the request.
    before: tuple[Step, ...] = ()
    #: A later request. If it is given, `result` describes its response.
    check: Step | None = None


def arn(name: str) -> str:
    return f"arn:aws:sqs:us-east-1:000000000000:{name}"


def invalid(text: str | None = None) -> Error:
    return Error("InvalidParameterValue", text)


def invalid_value(parameter: str, value: Any, reason: str) -> Error:
    return invalid(f"Value {value} for parameter {parameter} is invalid. Reason: {reason}")


def missing(parameter: str) -> Error:
    return Error("MissingParameter", f"The request must contain the parameter {parameter}.")


def prefixed(code: str, text: str | None = None) -> Error:
    return Error(f"AWS.SimpleQueueService.{code}", text)
