"""Runs the Python examples of the docs, and compares their output with the `# ->` comments."""

import asyncio
import os
import pty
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

#: Separates the output of the examples from the console's prompts and echoes.
REDIRECT = """
import functools, sys
print = functools.partial(print, file=open({pipe}, "w"), flush=True)
"""
#: The console sends this to its terminal before it reads each input.
PASTING_ENABLED = b"\x1b[?2004h"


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
    """The console takes several lines only from a terminal, which marks the pasted text."""
    (terminal, device), (output, pipe) = pty.openpty(), os.pipe()
    environ = {**os.environ, "TERM": "xterm", "PYTHON_HISTORY": os.devnull}
    command = [sys.executable, "-m", "asyncio"]
    console = await asyncio.create_subprocess_exec(
        *command, stdin=device, stdout=device, stderr=device, pass_fds=[pipe], env=environ
    )
    shown, printed = bytearray(), bytearray()
    loop = asyncio.get_running_loop()
    for source, received in ((terminal, shown), (output, printed)):
        loop.add_reader(source, lambda source=source, received=received: received.extend(os.read(source, 65_536)))
    programs = (REDIRECT.format(pipe=pipe), *examples)
    try:
        for count, program in enumerate(programs, 1):
            await eventually(lambda count=count: shown.count(PASTING_ENABLED) >= count)
            text = program.strip().replace(ADDRESS, node)
            await asyncio.to_thread(os.write, terminal, f"\x1b[200~{text}\n\x1b[201~".encode())
            # The console would take an earlier Enter as a part of the pasted text.
            await eventually(lambda: b"... " in shown.rpartition(PASTING_ENABLED)[2])
            os.write(terminal, b"\r")
            expected = re.findall(r"# -> (.+)$", "".join(programs[:count]), re.MULTILINE)
            await eventually(lambda expected=expected: printed.count(b"\n") >= len(expected))
            assert [line.strip() for line in printed.decode().splitlines()] == expected
        await eventually(lambda: shown.count(PASTING_ENABLED) > len(programs))
        assert b"Traceback" not in shown
    finally:
        console.kill()
        await console.wait()
        for each in (terminal, device, output, pipe):
            loop.remove_reader(each)
            os.close(each)
        # pytest shows this output if the test fails.
        print(shown[-3_000:])


def test_docs_explain_how_to_handle_each_error():
    page = (Path(__file__).parents[2] / "docs/clients/python-library.md").read_text("utf-8")

    told = re.findall(r"^\| `(\w+)` \|.*\|.*\|.+\|$", page, re.MULTILINE)

    assert sorted(told) == sorted(error.__name__ for error in mufakat.MufakatError.__subclasses__())
