"""Times each feature through each interface that offers it, and prints all rows and the worst ones.

    python -m bench.features [--only "queue: send"] [--size large] [--base COMMIT]      (`make bench-features`)

The exit code is 1 if a result of the measured checkout is wrong.
"""

import argparse
import json
import os
import subprocess
import sys
import sysconfig
import venv
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.checkout import HERE, code_path, programs, temporary_worktree
from bench.nodes import Nodes
from bench.program import run_program
from bench.systems.mufakat import free_addresses

from .table import FEATURES, Row, Run, report, summary

SIZES = ("small", "large")
OPTIONAL = ("HTTP", "async", "blocking", "command", "Redis", "SQS", "Celery")


def install_wheel(checkout: Path, folder: Path) -> Path:
    """Installs the library of `checkout` beside our own dependencies. Returns the folder with its command."""
    build = (sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", folder)
    subprocess.run(build, cwd=checkout / "clients" / "python", check=True, capture_output=True)
    venv.create(folder, symlinks=True)
    install = ("pip", "install", "--quiet", "--offline", "--no-deps", "--compile-bytecode", *folder.glob("*.whl"))
    subprocess.run((sys.executable, "-m", "uv", *install, "--python", folder / "bin" / "python"), check=True)
    (packages,) = folder.glob("lib/*/site-packages")
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
    return folder / "bin"


def measure(checkout: Path, inputs: Sequence[tuple[str, int]], options: argparse.Namespace) -> Run:
    """Starts three nodes of `checkout`, and times its clients at the first one."""
    print(f"Measuring the code in {checkout}", file=sys.stderr)
    addresses, code = free_addresses(6), code_path(checkout)
    ports = [port for _, port in addresses[3:]]
    rows: list[Row] = []
    with TemporaryDirectory(prefix="mufakat-bench-") as home:
        command = install_wheel(checkout, Path(home, "wheel"))
        nodes = Nodes(
            Path(home), addresses[:3], mufakat=programs(checkout) / "mufakat", redis_ports=ports, PYTHONPATH=code
        )
        plan = json.dumps(
            ["http://{}:{}".format(*addresses[0]), ports[0], str(command), options.rounds, options.without, inputs]
        )
        timing = (sys.executable, "-m", "bench.features.timing", plan)
        environ = os.environ | {"PYTHONPATH": code}
        with nodes.running(), subprocess.Popen(timing, cwd=HERE, env=environ, stdout=subprocess.PIPE) as process:
            try:
                for done, line in enumerate(process.stdout or (), 1):
                    rows += (found := [Row(*each) for each in json.loads(line)])
                    print(f"{done} of {len(inputs)}: {summary(found)}", file=sys.stderr)
            except BaseException:
                process.kill()
                raise
    if process.returncode:
        sys.exit("The measurement has stopped. See the error above.")
    return Run(rows)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.features", description=__doc__.splitlines()[0])
    parser.add_argument("--only", action="append", help="only features whose name contains this text; repeatable")
    parser.add_argument("--size", choices=SIZES, help="only this input")
    parser.add_argument("--without", action="append", default=[], choices=OPTIONAL, help="skip this interface")
    parser.add_argument("--rounds", type=int, default=3, help="turns of each interface [%(default)s]")
    parser.add_argument("--checkout", type=Path, default=HERE, help="measure the code in this folder")
    parser.add_argument("--base", help="also measure this commit, or the checkout in this folder")
    options = parser.parse_args()
    features = [each for each in FEATURES if any(text in each.name for text in options.only or [""])]
    inputs = [(it.name, getattr(it.sizes, size)) for it in features for size in SIZES if options.size in (None, size)]
    if not inputs:
        parser.error(f"no feature matches --only; the features are: {'; '.join(each.name for each in FEATURES)}")
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    if not is_checkout(options.checkout):
        parser.error(f"{options.checkout} is not a checkout of Mufakat")
    runs = {}
    if options.base:
        is_folder = is_checkout(Path(options.base))
        with nullcontext(Path(options.base).resolve()) if is_folder else temporary_worktree(options.base) as base:
            runs["base "] = measure(base, inputs, options)
    runs[""] = measure(options.checkout.resolve(), inputs, options)
    print(report(runs), end="\n\n")
    return int(bool(runs[""].failed))


def is_checkout(folder: Path) -> bool:
    return (folder / "mufakat_server").is_dir()


if __name__ == "__main__":
    run_program(main)
