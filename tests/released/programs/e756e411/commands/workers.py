"""Runs the workers of a module with `mufakat worker`, and stops them with SIGTERM."""

import subprocess

import mufakat.sync
from tests.released.programs.shell import MUFAKAT, Shell

MODULE = """
import mufakat.sync

client = mufakat.sync.connect({addresses})

@client.queue("greetings").worker
def greet(name: str) -> None:
    print("Dear", name, flush=True)

@client.queue("farewells").worker
def part(name: str) -> None:
    print("Goodbye", name, flush=True)
"""


def program(shell: Shell) -> None:
    # `--reload` watches the working directory, so the module has one of its own.
    folder = shell.folder / "shop"
    folder.mkdir()
    (folder / "jobs.py").write_text(MODULE.format(addresses=shell.addresses))
    with mufakat.sync.connect(shell.addresses) as mk:
        queues = mk.queue("farewells"), mk.queue("greetings")
        for queue in queues:
            queue.send("Ann")
        for flags in ("--queues greetings --drain 60", "--reload"):
            line = f"worker jobs:client {flags}"
            options = {"env": shell.environ, "cwd": folder, "stdout": subprocess.PIPE, "text": True}
            with subprocess.Popen([*MUFAKAT, *line.split()], **options) as worker:
                try:
                    # The command first lists its workers.
                    printed = next(each for each in worker.stdout if "Ann" in each)
                finally:
                    worker.terminate()
                printed += worker.stdout.read()
            shell.told(f"mufakat {line}", {"code": worker.returncode, "text": printed})
        shell.told("the acknowledged messages", [queue.stats()["acknowledged_total"] for queue in queues])
