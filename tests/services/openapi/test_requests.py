"""A node, asked by its description of itself. `make fuzz-http` asks for longer."""

from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import urlencode

import pytest

from mufakat_server.services.api.operation import GET
from mufakat_server.services.http.openapi.operations import NEXT, links_of
from mufakat_server.services.operations.catalogue import OPERATIONS
from tests.cluster.tools import ask
from tests.services.openapi.run import TOKEN, node, run

LINKS = [(before, after) for before, following in NEXT.items() for after in following]


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with node(tmp_path_factory.mktemp("node")) as port:
        yield port


def asked(port: int, name: str, body: Mapping[str, Any]) -> dict[str, Any]:
    """The answer to an operation that is asked over HTTP."""
    at, headers = OPERATIONS.by_name[name].at, {"Authorization": f"Bearer {TOKEN}"}
    path = f"{at.path}?{urlencode(body)}" if at.method == GET else at.path
    status, answer = ask(port, path, None if at.method == GET else body, headers=headers)
    assert status == 200, answer
    return answer


@pytest.mark.parametrize(("before", "after"), LINKS, ids=str)
def test_a_link_leads_from_an_answer_to_the_next(port, before, after):
    """Goal: what the link hands on is what the next operation wants to be told."""
    operation = OPERATIONS.by_name[before]
    asked(port, "queue.push", OPERATIONS.by_name["queue.push"].example)
    answer = asked(port, before, operation.example)
    link = links_of(operation, OPERATIONS)[after]
    handed_on = {"$response.body#": answer, "$request.body#": operation.example}

    body = {}
    for name, value in (link.get("parameters") or link["requestBody"]).items():
        source, _, field = str(value).partition("/")
        # What a request leaves out has its default in the next one, too.
        if source not in handed_on or field in handed_on[source]:
            body[name] = handed_on[source][field] if source in handed_on else value

    assert asked(port, after, body)["ok"] is True


@pytest.mark.long
def test_a_node_answers_as_its_description_says(port):
    """Goal: whoever makes a client from it meets nothing else. All limits are tried, on both sides of them."""
    done = run(port, "--phases", "examples,coverage", "--generation-deterministic")

    assert done.returncode == 0, done.stdout


@pytest.mark.long
def test_one_operation_after_the_other_is_answered_so(port):
    """Goal: the same where something is there: what is delivered can be acknowledged, and so on."""
    done = run(port, "--phases", "stateful", "--generation-deterministic", "--max-examples", "10")

    assert done.returncode == 0, done.stdout
