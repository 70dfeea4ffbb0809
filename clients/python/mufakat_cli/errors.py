"""Errors of the CLI commands that send requests to a cluster. Each prints one message and sets the exit code.

    CommandFailed        exit 1: the cluster rejected the request or could not perform it
    ├── BadUsage         exit 2: the cluster rejected an argument
    ├── Conflict         exit 3: for example, another owner holds the lock, or the value has another version
    ├── NoCluster        exit 4: no node was reached, or there is no leader
    ├── NotFound         exit 5: for example, an empty queue, a missing key, or a lock that is not held
    └── UnknownOutcome   exit 6: the request may or may not have taken effect

Other exit codes are 0 for success, 2 for invalid arguments and 130 for Ctrl-C. The commands that start and stop a
cluster use the codes 1 to 4 with the same meanings.
"""

from collections.abc import Mapping
from typing import IO, Any

import click

from .output import visible

TOKEN_WANTED = "The cluster requires a valid token. Use --token or MUFAKAT_TOKEN."

#: Mufakat is not on PyPI, so this hint must not install a package by its name.
SERVER_HINT = "the package mufakat-server. In a clone of the Mufakat repository, run `pip install .`"


class CommandFailed(click.ClickException):
    """The command failed.

    Args:
        sentence: the message, which states the problem and the fix.
        response: the response of the cluster, which `--json` prints.
    """

    exit_code = 1

    def __init__(self, sentence: str, response: Mapping[str, Any] | None = None) -> None:
        super().__init__(sentence)
        self.response = {"ok": False, "reason": "", "detail": sentence} if response is None else response

    def show(self, file: IO[Any] | None = None) -> None:
        """Prints the message without click's "Error:" prefix."""
        click.echo(visible(self.message), file=file, err=True)


class BadUsage(CommandFailed):
    exit_code = 2


class Conflict(CommandFailed):
    exit_code = 3


class NoCluster(CommandFailed):
    exit_code = 4


class NotFound(CommandFailed):
    exit_code = 5


class UnknownOutcome(CommandFailed):
    exit_code = 6
