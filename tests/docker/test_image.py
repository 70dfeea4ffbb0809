"""Tests the Docker image: its size, its labels, and that it contains no build leftovers."""

import json
import shutil
import subprocess
import tomllib
from typing import Any

import pytest

from mufakat_server.services.base.version import VERSION
from mufakat_server.services.tools.launcher.backends.docker_engine import call_docker
from release.commands import run
from tests.packaging.clones import ROOT, make_clone

pytestmark = pytest.mark.docker

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]

#: The maximum size that the image may add to its base image.
ADDED_BYTES_MAX = 75_000_000

#: Prints the installed packages with their dependencies, without those of extras.
REQUIRES = r"""
import importlib.metadata, json, re

def normal(text):
    return re.sub(r"[_.]", "-", re.match(r"[\w.-]+", text)[0].lower())

print(json.dumps({
    normal(each.name): [normal(text) for text in each.requires or () if "extra ==" not in text]
    for each in importlib.metadata.distributions()
}))
"""


def inspect(image: str) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(call_docker("image", "inspect", image))[0]
    return found


@pytest.fixture
def image(built_image: str) -> dict[str, Any]:
    """Returns the output of `docker image inspect`."""
    return inspect(built_image)


def test_image_is_not_much_larger_than_its_base(image, base_image, capsys):
    added = image["Size"] - inspect(base_image)["Size"]

    with capsys.disabled():
        print(f"\nThe image adds {added / 1e6:.0f} MB to its base.")
    assert added <= ADDED_BYTES_MAX


def test_image_has_oci_labels(image):
    """Registries and scanners read the labels of the Open Container Initiative."""
    labels = {name.rpartition(".")[2]: text for name, text in image["Config"]["Labels"].items()}

    assert labels["title"] == "Mufakat"
    assert labels["description"] == PROJECT["description"]
    assert labels["version"] == VERSION
    assert labels["licenses"] == PROJECT["license"]
    assert len(labels["revision"].partition("-")[0]) == 40
    assert labels["source"]


def test_the_image_knows_its_version(built_image):
    """The image has no git from which to read the version."""
    said = call_docker("run", "--rm", "--network=none", built_image, "mufakat", "--version")

    assert said == f"mufakat, version {VERSION}\nmufakat-server, version {VERSION}\n"


def test_image_starts_only_with_tokens_or_the_explicit_setting(built_image):
    run_image = ("run", "--rm", "--network=none")

    refused = subprocess.run(["docker", *run_image, built_image], capture_output=True, text=True, timeout=120)

    assert refused.returncode == 2
    for setting in ("MUFAKAT_AUTH_TOKENS=admin:hush-hush", "MUFAKAT_ALLOW_ANONYMOUS=true"):
        assert setting.partition("=")[0] in refused.stderr
        checked = call_docker(*run_image, "--env", setting, built_image, "mufakat", "serve", "--check")
        assert checked == "The settings are valid.\n"


def test_image_contains_no_build_leftovers(built_image):
    """The image must contain no pip, no source folder and no package index settings."""
    look = "python3 -m pip --version; ls -d /src /opt/mufakat/bin/pip* /etc/pip.conf ~/.config; env | grep PIP_; true"

    left = call_docker("run", "--rm", "--network=none", built_image, "sh", "-c", look)

    assert left == ""


def test_image_contains_no_build_tools(built_image):
    """The Dockerfile removes them by name, so a new dependency of the build backend would stay."""
    requires = json.loads(call_docker("run", "--rm", "--network=none", built_image, "python3", "-c", REQUIRES))

    assert {"mufakat-server"} == set(requires).difference(*requires.values())


def test_a_clone_without_symbolic_links_builds_the_image(base_image, tmp_path):
    """On Windows, git checks out the links in `mufakat_server/` as text files."""
    clone, name = tmp_path / "windows", "mufakat:without-links"
    run("git", "clone", "--quiet", "--config", "core.symlinks=false", make_clone(tmp_path / "a"), clone, cwd=ROOT)
    assert (clone / "mufakat_server" / "raft").is_file()
    shutil.copytree(ROOT / "docker" / "wheels", clone / "docker" / "wheels", dirs_exist_ok=True)
    options = ("--file=docker/Dockerfile", f"--build-arg=MUFAKAT_BASE_IMAGE={base_image}", f"--tag={name}")

    run("docker", "build", *options, ".", cwd=clone)

    try:
        assert "--help" in call_docker("run", "--rm", "--network=none", name, "mufakat", "serve", "--help")
    finally:
        call_docker("image", "rm", name)
