"""Tests that mypy and pyright check the payload of each call that sends or receives, in both APIs.

The calls are found by their signatures, so a new one is checked too. Each is written with a right and with a wrong
payload, and each checker must report exactly the wrong lines.
"""

import inspect
import json
import os
import re
import subprocess
import sys
from annotationlib import Format
from collections.abc import Iterator
from pathlib import Path

import pytest

import mufakat
import mufakat.sync

pytestmark = pytest.mark.long

LIBRARY = Path(__file__).parents[2] / "clients" / "python"
#: The skipped packages are slow to read, and no checked signature uses them.
MYPY_SETTINGS = f"""
[mypy]
strict = true
mypy_path = {LIBRARY}
follow_imports = silent
cache_dir = {os.devnull}

[mypy-aiohttp.*,pydantic.*,pydantic_core.*,rich.*]
follow_imports = skip
"""
WRONG = "  # wrong"
START = """
from dataclasses import dataclass
from typing import Any, assert_type

import msgspec

import mufakat
import mufakat.sync

@dataclass
class Mail:
    to: str

class Resize(msgspec.Struct, tag=True): ...
class Crop(msgspec.Struct, tag=True): ...
class Rotate(msgspec.Struct, tag=True): ...
Edit = Resize | Crop

def for_mail(mail: Mail, copies: int = 1) -> int: return 0
async def for_edits(edit: Edit) -> int: return 0
def for_crops(crop: Crop) -> int: return 0
def for_anything(payload: object) -> int: return 0

async def job_in_a_task() -> None:
    assert_type(await mufakat.current_message().ack(), bool)
    mufakat.current_message().ack()  # wrong

def job_in_a_thread() -> None:
    assert_type(mufakat.sync.current_message(), mufakat.sync.Message[Any])
    assert_type(mufakat.sync.current_message().ack(), bool)
"""
#: The `type` of a queue, then a right and a wrong payload, and then a right and a wrong function for its payloads.
TYPES = [
    ("Mail", 'Mail("a")', '{"to": "a"}', "for_mail", "for_edits"),
    ("Resize | Crop", "Crop()", "Rotate()", "for_edits", "for_crops"),
    ("Edit", "Resize()", 'Mail("a")', "for_anything", "for_mail"),
    ("list[Mail]", '[Mail("a")]', "[Crop()]", "for_anything", "for_mail"),
]
#: Uses a received message, by the outer type of the result.
USES = {
    "AsyncGenerator": "_ = [{function}(each.payload) async for each in {call}]",
    "Iterator": "_ = [{function}(each.payload) for each in {call}]",
    "list": "_ = [{function}(each.payload) for each in {call}]",
    "Message": "_ = [{function}(each.payload) for each in [{call}] if each]",
}
VALUES = {"payload": "{payload}", "payloads": "[{payload}]", "name": '"name"', "count": "2"}


def statements_of(kind: type) -> Iterator[tuple[str, str]]:
    """Yields the name of each method that sends or receives, and a statement that calls it on `queue`."""
    for name, method in inspect.getmembers(kind, inspect.isfunction):
        signature = inspect.signature(method, annotation_format=Format.STRING)
        result = signature.return_annotation
        if "function" in signature.parameters:
            yield name, f"queue.{name}({{function}})"
            yield name, f"queue.{name}(concurrency=2)({{function}})"
        elif name[0] != "_" and ("Message[" in result or signature.parameters.keys() & {"payload", "payloads"}):
            required = [each.name for each in signature.parameters.values() if each.default is each.empty][1:]
            arguments = ", ".join(f"{each}={VALUES[each]}" for each in required)
            call = "await " * inspect.iscoroutinefunction(method) + f"queue.{name}({arguments})"
            yield name, USES[result.partition("[")[0]].replace("{call}", call) if "Message[" in result else call


def functions_of(api, kind: str) -> Iterator[list[str]]:
    """Yields the bodies of functions that use a `Queue` or `Queues`."""
    statements = [statement for _, statement in statements_of(getattr(api, kind))]
    make, wait = 'mk.queue("q"' if kind == "Queue" else 'mk.queues(["q"]', "await " * (api is mufakat)
    if kind == "Queue":
        statements += [f"{wait}{call}[queue.draft({{payload}})])" for call in ("mk.send_all(", "message.ack(then=")]
    for type, payload, wrong_payload, function, wrong_function in TYPES:
        yield [
            f"queue = {make}, type={type})",
            f"assert_type(queue, {api.__name__}.{kind}[{type}])",
            *(each.format(payload=payload, function=function) for each in statements),
            *(each.format(payload=wrong_payload, function=wrong_function) + WRONG for each in statements),
        ]
    # A queue without a type accepts everything, and a worker keeps the signature of its function.
    yield [
        f"queue: {api.__name__}.{kind} = {make})",
        *(each.format(payload="Crop()", function="for_mail") for each in statements),
        'queue.worker(for_mail)(mail=Mail("a"), copies=2)',
        "queue.worker()(for_mail)(Crop())" + WRONG,
        f"_ = [for_mail(each.payload) for each in {wait}queue.take_many(2, type=Mail)]",
        f"_ = [for_crops(each.payload) for each in {wait}queue.take_many(2, type=Mail)]" + WRONG,
    ]


@pytest.fixture(scope="module")
def program(tmp_path_factory) -> Path:
    lines = START.splitlines()
    for api in (mufakat, mufakat.sync):
        parameters = f"mk: {api.__name__}.Client, message: {api.__name__}.Message[Any]"
        for body in (*functions_of(api, "Queue"), *functions_of(api, "Queues")):
            lines.append(f"async def use_{len(lines)}({parameters}) -> None:")
            lines += (f"    {line}" for line in body)
    path = tmp_path_factory.mktemp("types") / "program.py"
    path.write_text("\n".join(lines))
    return path


def output_of(program: Path, *command: str) -> str:
    command = (sys.executable, "-m", *command, program.name)
    return subprocess.run(command, cwd=program.parent, capture_output=True, text=True, timeout=300).stdout


def mypy(program: Path) -> dict[int, str]:
    (program.parent / "mypy.ini").write_text(MYPY_SETTINGS)
    errors = re.findall(r"^program\.py:(\d+): error: (.*)", output_of(program, "mypy"), re.MULTILINE)
    return {int(line): text for line, text in errors}


def pyright(program: Path) -> dict[int, str]:
    (program.parent / "pyrightconfig.json").write_text(json.dumps({"extraPaths": [str(LIBRARY)]}))
    # Without `--outputjson`, the command would ask PyPI for a newer version.
    found = json.loads(output_of(program, "pyright", "--outputjson", "--pythonpath", sys.executable))
    errors = (each for each in found["generalDiagnostics"] if each["severity"] == "error")
    return {each["range"]["start"]["line"] + 1: each["message"] for each in errors}


@pytest.mark.parametrize("api", [mufakat, mufakat.sync], ids=["async", "sync"])
def test_the_known_calls_are_found(api):
    known = {"send", "send_many", "draft", "schedule", "consume", "take", "take_many", "worker"}

    assert known <= dict(statements_of(api.Queue)).keys()


@pytest.mark.parametrize("checker", [mypy, pyright])
def test_a_type_checker_rejects_exactly_the_wrong_payloads(checker, program):
    lines = dict(enumerate(program.read_text().splitlines(), 1))

    errors = checker(program)

    assert [] == [(lines[number], text) for number, text in errors.items() if not lines[number].endswith(WRONG)]
    assert [] == [(number, line) for number, line in lines.items() if line.endswith(WRONG) and number not in errors]
