"""Builds HTTP/1.1 requests and splits responses as raw bytes for a load. `fetch` sends single requests."""

from collections.abc import Generator
from functools import cache
from urllib.request import Request, urlopen

from bench.users import Address, Refused

STATUS_SECONDS_MAX = 30
_HEAD_END = b"\r\n\r\n"


def post(address: Address, path: str, body: bytes) -> bytes:
    """Returns a POST request with a JSON body."""
    return b"%b%d\r\n\r\n%b" % (_post_head(address, path), len(body), body)


@cache
def _post_head(address: Address, path: str) -> bytes:
    host, port = address
    return (
        f"POST {path} HTTP/1.1\r\nHost: {host}:{port}\r\nContent-Type: application/json\r\nContent-Length: "
    ).encode()


def answer_length(arrived: bytes) -> int:
    """Returns the length of the first response, or 0 if it is incomplete. The response must have a Content-Length."""
    head_end = arrived.find(_HEAD_END)
    if head_end < 0:
        return 0
    head = arrived[:head_end].lower()
    start = head.index(b"content-length:") + 15
    end = head.find(b"\r\n", start)
    length = head_end + 4 + int(head[start : end if end >= 0 else None])
    return length if len(arrived) >= length else 0


def ask(request: bytes) -> Generator[bytes, bytes, bytes]:
    """Sends a request and returns the whole response. Raises `Refused` unless the status is 200."""
    answer = yield request
    if answer[9:12] != b"200":
        raise refusal(answer)
    return answer


def refusal(answer: bytes) -> Refused:
    """Builds the error from the last line of the response, which is the body of a JSON response."""
    return Refused(answer.rstrip().rpartition(b"\n")[2].decode(errors="replace"))


def fetch(address: Address, path: str, body: bytes | None = None, seconds_max: float = STATUS_SECONDS_MAX) -> bytes:
    """Sends a GET request, or a POST request if there is a body. Blocks, and returns the body of the response."""
    request = Request("http://{}:{}".format(*address) + path, body, {"Content-Type": "application/json"})
    with urlopen(request, timeout=seconds_max) as response:
        return bytes(response.read())
