"""Builds the container image and saves it as a file."""

import gzip
import os
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from mufakat_server.services.tools.launcher.backends.docker_engine import (
    BASE_LOCAL,
    BASE_VARIABLE,
    detect_engine,
    has_image,
)
from release.commands import ReleaseError, run, try_run, uninterrupted
from release.repository import Plan

BASE_DEFAULT = "python:3.14-slim"
#: The target of make that downloads the dependencies for a build without access to PyPI.
WHEELS = "docker/wheels/pip.conf"


def name_of(plan: Plan) -> str:
    return f"mufakat:{plan.name}"


def choose_base(plan: Plan) -> str:
    """Returns the name of the base image. Raises ReleaseError if the image cannot be built on this host."""
    engine = detect_engine()
    if isinstance(engine, str):
        raise ReleaseError(f"The image cannot be built and tested, because {engine}.")
    if has_image(name_of(plan)):
        raise ReleaseError(f"The image {name_of(plan)} already exists. Remove it: `docker image rm {name_of(plan)}`.")
    base = os.environ.get(BASE_VARIABLE) or (BASE_DEFAULT if has_image(BASE_DEFAULT) else BASE_LOCAL)
    if not has_image(base) and not (base == BASE_LOCAL and shutil.which("mmdebstrap")):
        wanted = BASE_DEFAULT if base == BASE_LOCAL else base
        raise ReleaseError(f"The base image is not on this host. Fetch it: `docker pull {wanted}`.")
    return base


def prepare(plan: Plan, source: Path, base: str) -> None:
    """Provides the base image and the wheels for the image of the clone `source`."""
    if not has_image(base):
        run("docker/base-image.sh", base, cwd=source)
    if base == BASE_LOCAL or (plan.root / WHEELS).exists():
        # make cannot handle a space in a path, so it reaches our environment through a relative link.
        (source.parent / "tools").symlink_to(sys.prefix)
        run("make", WHEELS, "BIN=../tools/bin", cwd=source)


def build(plan: Plan, source: Path, base: str, folder: Path) -> Path:
    """Builds the image of the clone `source`, and returns its file in `folder`. The engine keeps no copy."""
    arguments = {
        BASE_VARIABLE: base,
        "MUFAKAT_VERSION": plan.version,
        "MUFAKAT_REVISION": run("git", "rev-parse", "HEAD", cwd=source),
        "MUFAKAT_SOURCE": os.environ.get("MUFAKAT_SOURCE") or "unknown",
    }
    options = ["--no-cache", "--force-rm", *(f"--build-arg={name}={text}" for name, text in arguments.items())]
    saved, packed = source.parent / "image.tar", folder / f"mufakat-image-{plan.name}.tar.gz"
    with _removed_afterwards(name_of(plan)):
        run("docker", "build", *options, "--file", "docker/Dockerfile", "--tag", name_of(plan), ".", cwd=source)
        run("docker", "save", "--output", saved, name_of(plan), cwd=source)
    with saved.open("rb") as plain, gzip.open(packed, "wb", compresslevel=6) as compressed:
        shutil.copyfileobj(plain, compressed)
    saved.unlink()
    return packed


@contextmanager
def loaded(plan: Plan, file: Path) -> Iterator[str]:
    """Loads the image from its file for the duration of the block. Yields its name."""
    with _removed_afterwards(name_of(plan)):
        run("docker", "load", "--input", file, cwd=file.parent)
        yield name_of(plan)


@contextmanager
def _removed_afterwards(name: str) -> Iterator[None]:
    try:
        yield
    finally:
        with uninterrupted():
            try_run("docker", "image", "rm", name, cwd=Path("/"))
