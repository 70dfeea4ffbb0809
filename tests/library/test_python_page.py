"""Runs the Python examples of the docs, and compares their output with the `# ->` comments."""

import asyncio
import os
import re
import sys
from asyncio.subprocess import PIPE, STDOUT, Process
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from signal import SIGINT

import pytest

import mufakat
from tests.helpers import WITHIN_SECONDS, code_blocks, eventually

pytestmark = pytest.mark.long

FIRST, *EXAMPLES = code_blocks("clients/python-library.md", "python")
RECIPES = code_blocks("guides/recipes.md", "python")
READMES = [
    program
    for page in ("../README.md", "../clients/python/README.md")
    for program in code_blocks(page, "python")
    # `tests/services/protocols/redis/test_doc_examples.py` runs the examples for Redis clients.
    if "import redis" not in program
]
JOBS = Path(__file__).parents[2] / "clients/python/examples/jobs/jobs.py"

#: The node address that the docs use.
ADDRESS = "http://localhost:8001"

#: Makes the Python console print only the output of the examples.
QUIET = """
import sys
sys.ps1 = sys.ps2 = ""
sys.displayhook = lambda value: None
print("quiet")
"""


@asynccontextmanager
async def python(node: str, *arguments: str) -> AsyncIterator[Process]:
    """Starts a Python process, and kills it when the block ends."""
    environ = {**os.environ, "MUFAKAT_NODES": node}
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-u", *arguments, stdin=PIPE, stdout=PIPE, stderr=STDOUT, env=environ
    )
    try:
        async with asyncio.timeout(WITHIN_SECONDS):
            yield process
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        # pytest shows this output if the test fails.
        print((await process.stdout.read()).decode())
        await process.wait()


async def line_of(process: Process) -> str:
    return (await process.stdout.readline()).decode().strip()


async def check_output(process: Process, program: str) -> None:
    """Checks that the process prints exactly the documented lines."""
    for told in re.findall(r"# -> (.+)$", program, re.MULTILINE):
        assert told == await line_of(process)


@pytest.mark.parametrize("program", [FIRST, *READMES])
async def test_program_prints_the_documented_output(program, node, tmp_path):
    assert ADDRESS in program and "# ->" in program
    file = tmp_path / "program.py"
    file.write_text(program.replace(ADDRESS, node))

    async with python(node, str(file)) as process:
        await check_output(process, program)
        if re.search(r"run\(\)|consume\(\)|while True", program):
            process.send_signal(SIGINT)
        assert "" == await line_of(process)
        assert 0 == await process.wait()


@pytest.mark.nightly
async def test_shop_example_exits_silently_on_ctrl_c(node, other, tmp_path, monkeypatch):
    monkeypatch.setenv("NODES", node)
    monkeypatch.setenv("DATABASE", str(tmp_path / "shop.db"))
    orders = other.queue("shop orders")
    await orders.send(["order 1", "tea"])

    async def has_packed() -> bool:
        return bool((await orders.stats())["acknowledged_total"])

    async with python(node, str(JOBS), "worker") as process:
        await eventually(has_packed)
        process.send_signal(SIGINT)
        assert "" == await line_of(process)
        assert 0 == await process.wait()


@pytest.mark.parametrize("examples", [EXAMPLES, RECIPES], ids=["clients/python-library.md", "guides/recipes.md"])
async def test_examples_can_be_pasted_into_the_asyncio_console(node, examples):
    async with python(node, "-m", "asyncio") as process:
        process.stdin.write(QUIET.encode())
        while not (await line_of(process)).endswith("quiet"):
            pass

        for example in (*examples, 'print("end")  # -> end'):
            process.stdin.write(f"{example}\n".replace(ADDRESS, node).encode())
            await check_output(process, example)


def test_docs_explain_how_to_handle_each_error():
    page = (Path(__file__).parents[2] / "docs/clients/python-library.md").read_text("utf-8")

    told = re.findall(r"^\| `(\w+)` \|.*\|.*\|.+\|$", page, re.MULTILINE)

    assert sorted(told) == sorted(error.__name__ for error in mufakat.MufakatError.__subclasses__())
