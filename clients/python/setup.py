"""Derives the version from the git commit. All other metadata is in pyproject.toml."""

from runpy import run_path

from setuptools import setup

setup(version=run_path("mufakat_cli/version.py")["built_version"]())
