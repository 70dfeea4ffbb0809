"""The image: how large it is, what it says of itself, and what must not be in it."""

import json
import tomllib
from pathlib import Path
from typing import Any

import pytest

from mufakat_server.services.launcher.engine import call_docker
from mufakat_server.services.version import VERSION

pytestmark = pytest.mark.docker

PROJECT = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text("utf-8"))["project"]

#: What the image may add to its base.
ADDED_BYTES_MAX = 70_000_000


def inspect(image: str) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(call_docker("image", "inspect", image))[0]
    return found


@pytest.fixture
def image(built_image: str) -> dict[str, Any]:
    """What the engine says about the image."""
    return inspect(built_image)


def test_the_image_is_little_more_than_its_base(image, base_image, capsys):
    """Whoever has the base fetches the rest in a moment."""
    added = image["Size"] - inspect(base_image)["Size"]

    with capsys.disabled():
        print(f"\nThe image adds {added / 1e6:.0f} MB to its base.")
    assert added <= ADDED_BYTES_MAX


def test_the_image_says_what_it_is(image):
    """By the annotations of the Open Container Initiative, which registries and scanners read."""
    labels = {name.rpartition(".")[2]: text for name, text in image["Config"]["Labels"].items()}

    assert labels["title"] == "Mufakat"
    assert labels["description"] == PROJECT["description"]
    assert labels["version"] == VERSION
    assert labels["licenses"] == PROJECT["license"]
    assert len(labels["revision"].partition("-")[0]) == 40
    assert labels["source"]


def test_the_image_knows_its_version(built_image):
    """There is no git in it to ask."""
    said = call_docker("run", "--rm", "--network=none", built_image, "mufakat", "--version")

    assert said == f"mufakat, version {VERSION}\nmufakat-server, version {VERSION}\n"


def test_nothing_of_the_build_is_in_the_image(built_image):
    """Neither what could install more, nor where the packages came from."""
    look = "python3 -m pip --version; ls -d /src /opt/mufakat/bin/pip* /etc/pip.conf ~/.config; env | grep PIP_; true"

    left = call_docker("run", "--rm", "--network=none", built_image, "sh", "-c", look)

    assert left == ""
