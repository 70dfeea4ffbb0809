"""Tests the helpers in `tools.py`."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from tests.cluster.tools import ask


@contextmanager
def answering(*statuses: int) -> Iterator[tuple[int, list[str]]]:
    """Runs a server that returns the statuses in order. Yields its port and the idempotency keys that it receives."""
    left, keys = list(statuses), []

    class Answers(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            keys.append(self.headers["Idempotency-Key"])
            self.rfile.read(int(self.headers["Content-Length"]))
            body = json.dumps({"ok": len(left) == 1}).encode()
            self.send_response(left.pop(0))
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *arguments: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Answers) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True)
        thread.start()
        yield server.server_port, keys
        server.shutdown()
        thread.join()


def test_ask_retries_503_and_504_with_the_same_idempotency_key():
    """Other responses are not retried, and the retries have a time limit."""
    with answering(503, 504, 200) as (port, keys):
        assert ask(port, "/anything", {}) == (200, {"ok": True})
        assert (len(keys), len(set(keys))) == (3, 1)
    with answering(500, 200) as (port, keys):
        assert ask(port, "/anything", {})[0] == 500
    with answering(*[503] * 100) as (port, _), pytest.raises(AssertionError, match=r"after 0\.2 s: 503"):
        ask(port, "/anything", {}, within_seconds=0.2)
