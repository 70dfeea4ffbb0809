"""Tests that the example programs in docs/sqs.md send their message with the SDK of each language."""

import asyncio
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.helpers import code_blocks
from tests.languages import WORK_SECONDS_MAX, make_program
from tests.services.sqs.server import serving_sqs
from tests.sqs_clients.work import settings_for

pytestmark = pytest.mark.nightly

#: For each language of the page: the project directory, the source file, and a template for the example code.
AROUND = {
    "python": ("python", "work.py", "{}"),
    "js": ("node", "work.js", "{}"),
    "go": (
        "go",
        "work.go",
        """package main
import (
    "context"
    "os"
    "github.com/aws/aws-sdk-go-v2/aws"
    "github.com/aws/aws-sdk-go-v2/config"
    "github.com/aws/aws-sdk-go-v2/service/sqs"
)
func main() {{
    ctx, url := context.Background(), os.Args[1]
{}}}
""",
    ),
    "java": (
        "java",
        "Work.java",
        """import software.amazon.awssdk.services.sqs.SqsClient;
public class Work {{ public static void main(String[] arguments) {{
{}}} }}
""",
    ),
}


@pytest.mark.parametrize("language", AROUND)
async def test_documented_example_sends_its_message(language, tmp_path):
    folder, file, around = AROUND[language]
    source = shutil.copytree(Path(__file__).parent / folder, tmp_path / folder)
    (source / file).write_text(around.format("".join(code_blocks("sqs.md", language))))
    program = await asyncio.to_thread(make_program, source, tmp_path / "program")

    async with serving_sqs() as sqs:
        url = await sqs.queue("mail")
        await asyncio.to_thread(
            subprocess.run,
            [*program.command, url],
            cwd=program.folder,
            env={**os.environ, **settings_for(sqs.port)},
            check=True,
            timeout=WORK_SECONDS_MAX,
        )

        assert ["hello"] == [message["Body"] for message in await sqs.received(url)]
