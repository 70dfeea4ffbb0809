"""Replays a list of recorded HTTP requests against a cluster, like a user at a shell.

Each step has a request and an expected response. After a connection error or a 5xx response, the step is retried
until its timeout. A wrong response fails at once. POST requests get an Idempotency-Key, which the recording did not
have. Without the key, a retry would not receive a message that was delivered in a lost response.
"""

import http.client
import json
import time
import uuid
from dataclasses import dataclass, field
from typing import Any

from tests.cluster.tools import ASK_SECONDS_MAX

#: The headers that Windows PowerShell sends with every request.
HEADERS = {
    "User-Agent": "Mozilla/5.0 (Windows NT; Windows NT 10.0; en-US) WindowsPowerShell/5.1",
    "Connection": "Keep-Alive",
}

#: PowerShell's content type for a POST without a body.
FORM = "application/x-www-form-urlencoded"


@dataclass(frozen=True, slots=True)
class Step:
    """A request and its expected response."""

    port: int
    path: str
    #: The expected fields of a JSON response, or the expected substrings of a text response.
    expect: dict[str, Any] | tuple[str, ...]
    #: None sends a GET, () sends a POST without a body, and any other value is posted as JSON.
    body: Any = None
    #: Maps a name to a response field. Later bodies refer to the field's value as "$name".
    save: dict[str, str] = field(default_factory=dict)


def play(steps: list[Step], *, port_offset: int) -> None:
    """Sends the steps in order.

    Raises:
        AssertionError: a response was wrong or did not arrive in time.
    """
    saved: dict[str, Any] = {}
    for number, step in enumerate(steps, 1):
        where = f"step {number}, {step.path} on {step.port}"
        status, text = _send_until_answered(step, port_offset, saved, where)
        assert status == 200, f"{where}: HTTP {status} {text}"
        if isinstance(step.expect, tuple):
            missing = [part for part in step.expect if part not in text]
            assert not missing, f"{where}: {missing} not in the answer"
        else:
            answer = json.loads(text)
            check_holds(answer, step.expect, where)
            saved |= {name: answer[name_there] for name, name_there in step.save.items()}


def _send_until_answered(step: Step, port_offset: int, saved: dict[str, Any], where: str) -> tuple[int, str]:
    headers = HEADERS if step.body is None else {**HEADERS, "Idempotency-Key": uuid.uuid4().hex}
    until = time.monotonic() + ASK_SECONDS_MAX
    while True:
        try:
            status, text = _send(step, port_offset, saved, headers)
        except (OSError, http.client.HTTPException) as error:
            status, text = 0, repr(error)
        if 0 < status < 500:
            return status, text
        assert time.monotonic() < until, f"{where}: {status} {text} after {ASK_SECONDS_MAX} s"
        time.sleep(0.1)


def _send(step: Step, port_offset: int, saved: dict[str, Any], headers: dict[str, str]) -> tuple[int, str]:
    content = "" if step.body in (None, ()) else json.dumps(step.body)
    for name, value in saved.items():
        content = content.replace(f'"${name}"', json.dumps(value))
    if step.body is not None:
        headers = {**headers, "Content-Type": "application/json" if content else FORM}
    connection = http.client.HTTPConnection("127.0.0.1", step.port + port_offset, timeout=5)
    try:
        connection.request("GET" if step.body is None else "POST", step.path, content or None, headers)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def check_holds(answer: Any, expect: Any, where: str) -> None:
    """Checks `answer` against `expect`, which is a predicate, a value, or a dict of predicates and values.

    Raises:
        AssertionError: the response does not match. The message names the field.
    """
    if isinstance(expect, dict):
        assert isinstance(answer, dict), f"{where}: {answer!r} is no object"
        for name, part in expect.items():
            assert name in answer, f"{where}: {name} is missing in {answer!r}"
            check_holds(answer[name], part, f"{where}, {name}")
    elif callable(expect):
        assert expect(answer), f"{where}: {answer!r} is not as expected"
    else:
        assert (type(answer), answer) == (type(expect), expect), f"{where}: {answer!r}, not {expect!r}"
