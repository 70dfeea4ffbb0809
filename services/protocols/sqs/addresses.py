"""Converts between queue names and the URLs and ARNs that SQS clients use.

    http://127.0.0.1:8100/000000000000/jobs      arn:aws:sqs:us-east-1:000000000000:jobs

Only the name identifies a queue. A URL is built from the address that the client used. Parsing ignores the host,
because every node, proxy and port leads to the same queue.
"""

import re
from urllib.parse import quote, unquote, urlsplit

from .errors import SHOWN_MAX, SqsError

#: Tools parse ARNs and URLs and expect a region and an account. Both are constant here.
REGION = "us-east-1"
ACCOUNT = "000000000000"

#: Maximum length of a queue URL. A queue name has up to 4 KiB, and percent-encoding can triple its length.
URL_MAX = 16_384

_ARN = re.compile(r"arn:[a-z-]+:sqs:[^:]*:[^:]*:(.+)", re.DOTALL)


def url_of(origin: str, name: str) -> str:
    """Returns the URL of a queue at an origin such as `http://127.0.0.1:8100`."""
    return f"{origin}/{ACCOUNT}/{quote(name, safe='')}"


def queue_of_url(url: str) -> str:
    """Returns the queue name in a URL. Raises `SqsError` if the URL has no name."""
    try:
        name = unquote(urlsplit(url).path.rpartition("/")[2], errors="strict") if len(url) <= URL_MAX else ""
    except ValueError:
        name = ""
    if not name:
        raise SqsError("InvalidAddress", f"The address {url[:SHOWN_MAX]} is not valid for this endpoint.")
    return name


def arn_of(name: str) -> str:
    return f"arn:aws:sqs:{REGION}:{ACCOUNT}:{name}"


def queue_of_arn(arn: object) -> str | None:
    """Returns the queue name in an ARN, or None if the value is not a queue ARN."""
    found = _ARN.fullmatch(arn) if isinstance(arn, str) else None
    return None if found is None else found[1]
