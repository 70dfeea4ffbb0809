"""Runs the shell commands of a documentation page and compares their output with the page.

The `sh` blocks run from top to bottom, one command at a time. A `json` block is the expected output of the `sh`
block before it. An uppercase word is a placeholder: MSG_ID is replaced with the field `msg_id` of the latest
response.
"""

import json
import os
import re
import subprocess
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from mufakat_server.services.tools.launcher.home import Home
from tests.cluster.forks import NO_PUBLIC_CAS
from tests.cluster.tools import ROOT, kill_nodes_of, running_cluster

#: Timeout of one command. `make up` fails after 90 seconds without progress.
COMMAND_SECONDS_MAX = 100.0

#: Fields that differ between runs, so only their type is compared. `source` varies because a node that was paused
#: briefly contacts its peers before it serves local hits again.
VARIES = {
    "age_s", "ago_s", "expires_in_s", "lease", "fill", "lease_expires_in_s", "msg_id", "next_due", "node", "receipt",
    "source", "token", "highest_token", "version", "started_ago_s", "ended_ago_s", "forgotten_in_s", "idle_s",
    "msg_ids",
}  # fmt: skip

#: Wraps curl to retry after a leader failure, with one idempotency key for all attempts, as the manual advises.
CURL = """
curl() {
    local told key=(-H "Idempotency-Key: $RANDOM-$RANDOM-$RANDOM")
    [[ $* == *Idempotency-Key* ]] && key=()
    for _ in {1..200}; do
        told=$(command curl "${key[@]}" "$@")
        [[ $told =~ '"reason":"'(no_leader|no_quorum|outcome_unknown)'"' ]] || break
        sleep 0.1
    done
    echo "$told"
}
"""
END = "-- the end of a command --"


def blocks_of(page: str) -> list[tuple[list[str], list[Any]]]:
    """Returns the commands and the expected responses of each `sh` block of a page."""
    text = (ROOT / "docs" / page).read_text("utf-8")
    found = re.findall(r"^```sh\n(.*?)^```\n(?:\n```json\n(.*?)^```\n)?", text, re.MULTILINE | re.DOTALL)
    return [(re.split(r"(?<!\\)\n", typed.strip()), list(answers_in(shown))) for typed, shown in found]


def answers_in(text: str) -> Iterator[Any]:
    """Yields the JSON objects in a text."""
    decoder, place = json.JSONDecoder(), text.find("{")
    while place >= 0:
        answer, end = decoder.raw_decode(text, place)
        yield answer
        place = text.find("{", end)


def is_like(shown: Any, told: Any, field: str = "") -> bool:
    """Returns True if the actual response `told` matches the documented response `shown`, apart from `VARIES`."""
    if isinstance(shown, dict) and isinstance(told, dict):
        # The response to a retried request may have the extra field `replayed`.
        names = told.keys() - ({"replayed"} - shown.keys())
        return shown.keys() == names and all(is_like(shown[name], told[name], name) for name in names)
    if isinstance(shown, list) and isinstance(told, list):
        return len(shown) == len(told) and all(map(partial(is_like, field=field), shown, told, strict=False))
    if field in VARIES and None not in (shown, told):
        return isinstance(shown, str) == isinstance(told, str)
    return bool(shown == told)


class DocRunner:
    """A bash process in the repository root that runs documentation pages. Use it as a context manager.

    `ports` maps the ports in the documentation to the ports of the test cluster.
    """

    def __init__(self, environ: Mapping[str, str], ports: Mapping[str, str]) -> None:
        self.ports = ports
        #: Placeholder values: the latest value of each response field, by uppercase field name.
        self._known: dict[str, str] = {}
        self._shell = subprocess.Popen(
            ["bash"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            cwd=ROOT,
            env=environ,
        )
        self.type(CURL)

    def __enter__(self) -> DocRunner:
        return self

    def __exit__(self, *_: object) -> None:
        self._shell.kill()
        self._shell.communicate()

    def read(self, page: str, begin: int = 0) -> None:
        """Runs the blocks of a page, from index `begin` on.

        Raises:
            AssertionError: a response differs from the page.
        """
        for commands, shown in blocks_of(page)[begin:]:
            told: list[Any] = []
            for command in commands:
                text = self.type(self.filled(command))
                if shown:
                    told += answers_in(text)
                    self._known.update({field.upper(): str(value) for each in told for field, value in each.items()})
                if node := re.search(r"^(\w+) stays down", text, re.MULTILINE):
                    self._known["NAME"] = node[1]
            alike = len(shown) == len(told) and all(map(is_like, shown, told, strict=False))
            assert alike, "\n".join([f"{page} says otherwise:", *commands, *map(json.dumps, told)])

    def type(self, typed: str) -> str:
        """Runs a command, checks that its exit status is 0, and returns its output."""
        assert self._shell.stdin is not None and self._shell.stdout is not None
        timer = threading.Timer(COMMAND_SECONDS_MAX, self._shell.kill)
        timer.start()
        try:
            self._shell.stdin.write(f'{typed}\necho "{END} $?"\n')
            self._shell.stdin.flush()
            lines = []
            for line in self._shell.stdout:
                if line.startswith(END):
                    assert line.split()[-1] == "0", f"{typed}\n{''.join(lines)}"
                    return "".join(lines)
                lines.append(line)
            raise AssertionError(f"the shell ended:\n{typed}\n{''.join(lines)}")
        finally:
            timer.cancel()

    def filled(self, command: str) -> str:
        """Substitutes the test cluster's ports and the placeholder values into a command."""
        command = re.sub(r"\b8\d\d\d\b", lambda port: self.ports[port[0]], command)
        return re.sub(r"\b[A-Z][A-Z_]+\b", lambda word: self._known.get(word[0], word[0]), command)


@contextmanager
def shell_for_make(home: Path, offset: int, topology: str = "combined") -> Iterator[DocRunner]:
    """Yields a shell in which `make up` starts a cluster. Three nodes start faster than nine, and respond alike."""
    environ = {"MUFAKAT_HOME": str(home), "TOPOLOGY": topology, "MODE": "local", "PORT_OFFSET": str(offset)}
    firsts = (8001, 8001, 8001) if topology == "combined" else (8000, 8100, 8200)
    ports = {f"8{group}0{place}": str(firsts[group] + offset + place) for group in range(3) for place in range(3)}
    try:
        with DocRunner({"PATH": os.environ["PATH"], **NO_PUBLIC_CAS, **environ}, ports) as reader:
            yield reader
    finally:
        kill_nodes_of(Home(home))


@contextmanager
def shell_with_cluster(home: Path) -> Iterator[DocRunner]:
    """Yields a shell as after `make up`. The nodes are forks, which start much faster."""
    with running_cluster(home) as cluster, shell_for_make(home, cluster.port_offset) as reader:
        yield reader
