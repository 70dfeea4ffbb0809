"""How commands for data end: their exit codes, each with a sentence on stderr.

    Ended              exit 1: the cluster refused, or could not
    ├── Wrong          exit 2: the cluster does not take what the user gave
    ├── Conflict       exit 3: something is in the way (somebody else's lock, another version of the value)
    ├── NoCluster      exit 4: no cluster was reached, or it has no leader
    ├── Nothing        exit 5: there is nothing (an empty queue, an absent key, a lock that is not held)
    └── UnknownOutcome       exit 6: it may or may not have been done

0 is done, 2 wrong arguments, 130 Ctrl-C. Commands that run a cluster have the same numbers up to 4.
"""

from collections.abc import Mapping
from typing import IO, Any

import click

from mufakat_cli.showing import visible

TOKEN_WANTED = "The cluster wants a token that it knows: --token, or MUFAKAT_TOKEN."


class CommandFailed(click.ClickException):
    """The command was not done.

    Args:
        sentence: what is so, and what to do.
        answer: of the cluster, for `--json`.
    """

    exit_code = 1

    def __init__(self, sentence: str, answer: Mapping[str, Any] | None = None) -> None:
        super().__init__(sentence)
        self.answer = {"ok": False, "reason": "", "detail": sentence} if answer is None else answer

    def show(self, file: IO[Any] | None = None) -> None:
        """Say it, and nothing else."""
        click.echo(visible(self.message), file=file, err=True)


class BadUsage(CommandFailed):
    """What the user gave cannot be meant."""

    exit_code = 2


class Conflict(CommandFailed):
    """Somebody else was there first."""

    exit_code = 3


class NoCluster(CommandFailed):
    """Nobody could be asked."""

    exit_code = 4


class NotFound(CommandFailed):
    """What was asked for is not there."""

    exit_code = 5


class UnknownOutcome(CommandFailed):
    """Nobody can say what became of it."""

    exit_code = 6


def paused(queue: str, answer: Mapping[str, Any] | None = None) -> Conflict:
    """Nobody gets the messages that a queue has."""
    return Conflict(f"`{queue}` is paused, and messages wait there. `mufakat queue resume` lets it go on.", answer)
