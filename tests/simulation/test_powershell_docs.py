"""Runs the PowerShell examples of the docs against a simulated cluster, with emulations of PowerShell 5.1 and 7."""

import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from shutil import which
from typing import Any

import pytest

from mufakat_server.services.simulation.world import CLIENT_PORT, World, mufakat_world
from tests.cluster import test_recorded_sessions as use
from tests.cluster.doc_runner import blocks_of, is_like
from tests.cluster.session_replay import Step, check_holds
from tests.helpers import code_blocks
from tests.powershell.errors import Unsupported
from tests.powershell.session import Session, tree_of
from tests.powershell.web import EDITIONS, Connection, Edition, Request, Response

pytestmark = pytest.mark.long

DOCS = Path(__file__).parents[2] / "docs"
#: Source of the web page that a node serves.
PAGE = DOCS.parent / "services" / "web" / "page"
editions = pytest.mark.parametrize("edition", EDITIONS, ids=lambda edition: edition.name)


class Site:
    """Maps the ports and node names that the docs use to the three nodes of a simulated world."""

    def __init__(self, world: World, edition: Edition, *, first_port: int) -> None:
        self.session = Session(edition, self._ask, self._run)
        self.asked: list[tuple[Request, Response]] = []
        self._world = world
        self._first_port = first_port
        self._open: dict[str, Connection] = {}
        self._edition = edition

    def _ask(self, request: Request) -> Response:
        port = int(request.host.removeprefix("127.0.0.1:"))
        service, place = divmod(port - self._first_port, 100)
        address = self._world.nodes[f"n{place + 1}"].host.address
        connection = self._open.setdefault(request.host, Connection(self._edition))
        told = self._world.run(connection.ask(address, CLIENT_PORT, request))
        named = re.sub(r'"n(\d)"', rf'"{("node", "queue", "cache")[service]}\1"', told.text)
        self.asked.append((request, Response(told.status, named)))
        return self.asked[-1][1]

    def _run(self, words: list[str], _: bytes) -> bytes:
        """Emulates `docker compose`. After a kill or stop, waits until all groups have a leader again."""
        named = re.fullmatch(r"docker compose(?: -f \S+)? (kill|stop|start) \D+(\d)", " ".join(words))
        if named is None:
            if words not in (["cd", "docker"], ["docker", "compose", "up", "--build"], ["docker", "compose", "down"]):
                raise Unsupported(" ".join(words))
            return b""
        node = self._world.nodes[f"n{named[2]}"]
        getattr(node, named[1])()
        self._open.clear()
        if named[1] == "start":
            self._world.until_all_serve()
        else:
            self._world.until(lambda: not node.runs, 10, "it has ended")
            self._world.until(lambda: None not in map(self._world.leader, self._world.groups), 10, "others lead")
        return b""


@contextmanager
def site(edition: Edition, *, first_port: int = 8000) -> Iterator[Site]:
    with mufakat_world(seed=1) as world:
        yield Site(world, edition, first_port=first_port)


def values_in(text: str) -> Iterator[Any]:
    """Yields the JSON values of a text that has several of them."""
    while text := text.strip():
        value, end = json.JSONDecoder().raw_decode(text)
        yield value
        text = text[end:]


def text_of(page: str) -> str:
    return (DOCS / page).read_text("utf-8")


def type_section(text: str, session: Session) -> None:
    """Runs all scripts in a section of the docs, and compares their output with the JSON that the docs show."""
    for script, shown in re.findall(r"^```powershell\n(.*?)^```\n(?:\n```json\n(.*?)^```\n)?", text, re.M | re.S):
        told = session.type(script)
        expected = [*values_in(shown)]
        assert not shown or (len(expected) == len(told) and all(map(is_like, expected, told))), (script, told)
    assert session.errors == []


def body_of(step: Step, saved: dict[str, str]) -> Any:
    """Returns the body of a step, with values saved from earlier responses filled in. Omits a pop's empty payload."""
    text = re.sub(r'"\$(\w+)"', lambda named: json.dumps(saved[named[1]]), json.dumps(step.body or {}))
    return {name: value for name, value in json.loads(text).items() if value != {}}


def check_recorded(asked: list[tuple[Request, Response]], steps: list[Step]) -> None:
    """Checks that the requests equal the recorded steps, and that the responses have the recorded values."""
    saved: dict[str, str] = {}
    for (request, response), step in zip(asked, steps, strict=True):
        assert ("GET" if step.body is None else "POST", f"127.0.0.1:{step.port}") == (request.method, request.host)
        assert (step.path, body_of(step, saved)) == (request.target, json.loads(request.body or "{}"))
        if isinstance(step.expect, tuple):
            assert [part for part in step.expect if part not in response.text] == []
        else:
            answer = json.loads(response.text)
            check_holds(answer, step.expect, step.path)
            saved |= {name: answer[field] for name, field in step.save.items()}


@editions
def test_powershell_page_reproduces_every_recorded_request_and_response(edition: Edition) -> None:
    """The requests use the exact bytes that PowerShell sends."""
    begin, separated, combined, _ = re.split(r"^## (?=Three|What goes)", text_of("powershell.md"), flags=re.MULTILINE)

    with site(edition) as nine:
        type_section(begin + separated, nine.session)
    with site(edition, first_port=8001) as three:
        type_section(begin + combined, three.session)

    check_recorded(nine.asked, use.SEPARATED_USE)
    check_recorded(three.asked, [*use.COMBINED_USE, *use.WHILE_NODE2_IS_AWAY, *use.AFTER_NODE2_IS_BACK])


@editions
def test_windows_quickstart_gets_the_same_responses_as_the_quickstart(edition: Edition) -> None:
    """The PowerShell examples in the README must be requests from this quickstart."""
    shown = [answer for _, answers in blocks_of("quickstart.md") for answer in answers]
    told: list[Any] = []

    with site(edition) as nine:
        for script in code_blocks("quickstart-windows.md", "powershell"):
            known = [answer["msg_id"] for answer in told if "msg_id" in answer]
            told += nine.session.type(script.replace("MSG_ID", "".join(known[-1:])))
        of_quickstart = [(request.target, request.body) for request, _ in nine.asked]
        for script in code_blocks("../README.md", "powershell"):
            assert all(response["StatusCode"] == 200 for response in nine.session.type(script))

    answers = [answer for answer in told if isinstance(answer, dict)]
    assert len(shown) == len(answers)
    assert [told for expected, told in zip(shown, answers, strict=True) if not is_like(expected, told)] == []
    assert {(request.target, request.body) for request, _ in nine.asked} == set(of_quickstart)
    # The request to the killed node causes the only error.
    assert len(nine.session.errors) == 1


def test_bodies_without_charset_or_content_type_behave_as_documented() -> None:
    """The last section of docs/powershell.md describes this behaviour."""
    put = "Invoke-RestMethod http://127.0.0.1:8200/cache/put -Method Post"
    told = {}

    with mufakat_world(seed=1, groups=("cache",)) as world:
        for edition in EDITIONS:
            session = Site(world, edition, first_port=8000).session
            session.type(f"""{put} -Body '{{"key": "A", "val": 1}}'""")
            session.type(f"""{put} -ContentType application/json -Body '{{"key": "A", "val": "é"}}'""")
            session.type(f"""{put} -ContentType application/json -Body '{{"key": "A", "val": "ł"}}'""")
            (read,) = session.type("(Invoke-RestMethod http://127.0.0.1:8200/cache/read?key=A).value.value")
            told[edition.name] = [error["Exception"]["Message"] for error in session.errors], read

    no_type, no_charset = (f"The remote server returned an error: ({status})." for status in (415, 400))
    assert {"5.1": ([no_type, no_charset], "?"), "7": ([no_type], "ł")} == told


@editions
def test_ask_function_of_the_quickstart_returns_the_body_of_an_error(edition: Edition) -> None:
    (function,) = (each for each in code_blocks("quickstart-windows.md", "powershell") if "function Ask" in each)

    with mufakat_world(seed=1, groups=("lock",)) as world:
        session = Site(world, edition, first_port=8000).session
        session.type(function)
        (told,) = session.type("""Ask 8000/lock/acquire '{"timeout": 5}'""")

    assert (False, "bad_request") == (told["ok"], told["reason"])


@pytest.mark.skipif(not which("node"), reason="Node.js is not here")
def test_web_page_generates_valid_powershell_commands() -> None:
    """Covers all kinds of quotes, non-ASCII letters, and a token in an environment variable."""
    token, key, value = "a-token-of-a-script", "it's ‘A’ \"$x\" `n", {"Zoë": "ł\n", "n": 1}
    calls = [
        {"method": method, "path": path, "body": body, "address": "http://127.0.0.1:8200", "hasToken": True}
        for method, path, body in (
            ("POST", "/cache/put", {"key": key, "val": value}),
            ("GET", "/cache/read", {"key": key}),
        )
    ]
    program = (
        f"import {{ LANGUAGES }} from '{PAGE}/spoken.js';"
        f"for (const call of {json.dumps(calls)}) console.log(JSON.stringify(LANGUAGES.PowerShell(call)))"
    )
    said = subprocess.check_output(["node", "--input-type=module", "--eval", program], stderr=subprocess.PIPE)
    put, read = map(json.loads, said.splitlines())

    with mufakat_world(seed=1, groups=("cache",), settings={"MUFAKAT_AUTH_TOKENS": f"client:{token}"}) as world:
        for edition in EDITIONS:
            session = Site(world, edition, first_port=8000).session
            session.environ["MUFAKAT_TOKEN"] = token
            session.type(put)
            (told,) = session.type(read)
            assert value == told["value"]["value"]


@pytest.mark.parametrize("page", sorted(path.name for path in DOCS.glob("*.md")))
def test_powershell_blocks_in_the_docs_can_be_parsed(page: str) -> None:
    for script in code_blocks(page, "powershell"):
        tree_of(script)
