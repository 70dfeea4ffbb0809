"""Parses the Celery broker URL, `mufakat://:TOKEN@a:8000,b:8000//`, and creates its client.

The text before the last `@` is secret and must never be displayed.
"""

import re
from functools import cache
from multiprocessing.util import Finalize
from urllib.parse import unquote

from ... import sync
from ...errors import Refused

_ADDRESS = re.compile(r"(?P<scheme>\w+://)?(?:[^:@]*:?(?P<token>.*)@)?(?P<nodes>[^@]*)", re.DOTALL)


def without_token(address: str) -> tuple[str, str]:
    """Returns `(URL without credentials, token)`. The token is not percent-decoded."""
    found = _ADDRESS.fullmatch(address)
    assert found is not None, "the pattern matches every string"
    return (found["scheme"] or "") + found["nodes"], found["token"] or ""


def with_token(address: str, token: str) -> str:
    """Reverses `without_token`."""
    return re.sub(r"^(\w+://)?", lambda scheme: f"{scheme[0]}:{token}@", address, count=1)


@cache
def client_of(address: str, typed: str) -> sync.Client:
    """Returns the client that all kombu connections of this process and of its forked children share.

    `typed` is the token as the user wrote it. It may be percent-encoded, so the decoded form is tried first.

    Raises:
        MufakatError: no node can be reached to check the decoded token.
    """
    nodes = address.removeprefix("mufakat://").rstrip("/")
    token = unquote(typed)
    if token != typed and not (token.isprintable() and _is_known(nodes, token)):
        # The decoded token is invalid, so the `%` is a literal character. Use the token as it was written.
        token = typed
    client = sync.connect(nodes, token=token or None)
    # Close the client at exit, but only after kombu's exit handler (priority 1) has requeued its messages.
    Finalize(None, client.close, exitpriority=0)
    return client


def _is_known(nodes: str, token: str) -> bool:
    with sync.connect(nodes, token=token) as client:
        try:
            client.queue("celery").stats()
        except Refused as error:
            return error.reason != "unauthenticated"
        return True
