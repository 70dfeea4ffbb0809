"""How SQS's clients name a queue: by its URL, and by its ARN.

The rule of the file: only the queue's name counts. A URL is made with the address that the client used, and read
whatever its host, since the same queue is behind every node, proxy and port.
"""

import re
from urllib.parse import quote, unquote, urlsplit

from mufakat_server.services.sqs.errors import SqsError

#: Tools take ARNs and URLs apart, and want a region and an account in them. There is only one of each here.
REGION = "us-east-1"
ACCOUNT = "000000000000"

_ARN = re.compile(r"arn:[a-z-]+:sqs:[^:]*:[^:]*:(.+)", re.DOTALL)


def url_of(origin: str, name: str) -> str:
    """The queue at an address such as `http://127.0.0.1:8100`."""
    return f"{origin}/{ACCOUNT}/{quote(name, safe='')}"


def queue_of_url(url: str) -> str:
    """Raises: SqsError, it names no queue."""
    try:
        name = unquote(urlsplit(url).path.rpartition("/")[2], errors="strict")
    except ValueError:
        name = ""
    if not name:
        raise SqsError("InvalidAddress", f"`{url[:200]}` is no queue's URL; GetQueueUrl tells the right one.")
    return name


def arn_of(name: str) -> str:
    return f"arn:aws:sqs:{REGION}:{ACCOUNT}:{name}"


def queue_of_arn(arn: str) -> str:
    """Raises: SqsError, it names no queue."""
    found = _ARN.fullmatch(arn)
    if found is None:
        raise SqsError("InvalidParameterValue", f"`{arn[:200]}` is no queue's ARN; the attribute QueueArn has it.")
    return found[1]
