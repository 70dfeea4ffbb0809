"""The version of this software, read once when the process starts."""

from pathlib import Path

from mufakat_cli.version import running_version

VERSION = running_version("mufakat-server", Path(__file__).parents[2])
