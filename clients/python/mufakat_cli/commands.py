"""Dispatches a command line to this package or to the server package.

    lock, queue, cache ...   a module of this package
    up, down, serve ...      the server package, if installed; it registers its commands through an entry point
    --help, completion       the commands of both packages

Only the modules that the command needs are imported.
"""

import os
import sys
from collections.abc import Callable
from importlib import import_module
from io import FileIO, TextIOWrapper
from typing import Any, BinaryIO, cast

import click

from . import COMMANDS, CONTROL_COMMANDS, MODULES
from .errors import SERVER_HINT, CommandFailed

#: Entry point group in which the server package registers its commands, as one click group.
GROUP = "mufakat.commands"

#: Maps command names from other systems to ours, for "Did you mean" hints that a spelling match would miss.
_FOREIGN_NAMES = {
    "lock": {"lock": "acquire", "unlock": "release"},
    "queue": {
        "publish": "send",
        "push": "send",
        "enq": "send",
        "get": "receive",
        "pop": "receive",
        "deq": "receive",
        "consume": "run",
        "create": "set",
        "config": "set",
    },
    "cache": {"set": "put", "keys": "lines"},
}

_SETTINGS: dict[str, Any] = {"help_option_names": ["-h", "--help"]}
_SERVER = f"The cluster commands (up, serve and more) require {SERVER_HINT}"


def installed_server() -> click.Group | None:
    """Returns the commands of the server package, or None if it is not installed."""
    from importlib.metadata import entry_points

    for each in entry_points(group=GROUP):
        return cast(click.Group, each.load())
    return None


def choose(find_server: Callable[[], click.Group | None]) -> click.Group:
    """Returns the click group that handles the current command line."""
    asked = "".join(sys.argv[1:2])
    if asked in COMMANDS:
        _replace_closed_streams()
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            _prepare(stream)
    if asked in COMMANDS:
        return DATA
    server = find_server()
    return server if server is not None and asked in server.commands else AllCommands(server)


def _replace_closed_streams() -> None:
    """Replaces standard streams that were closed with `<&-` or `>&-`, so that using them raises a clear error."""
    # Open /dev/null in the wrong mode for stdin and stdout, so that reads and writes fail. Writes to stderr succeed
    # and are discarded, because a failure of stderr could not be reported.
    streams = (("stdin", "r", os.O_WRONLY), ("stdout", "w", os.O_RDONLY), ("stderr", "w", os.O_WRONLY))
    for name, mode, flags in streams:
        if getattr(sys, name) is None:
            file = FileIO(os.open(os.devnull, flags), mode)
            # Do not buffer. Otherwise Python would retry the failed write at exit.
            setattr(sys, name, TextIOWrapper(cast(BinaryIO, file), "utf-8", write_through=True))


def _discard_unwritable_output() -> None:
    """Drops unwritable output. Otherwise Python would retry it at exit, print a second error and exit with 120."""
    try:
        sys.stdout.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _prepare(stream: TextIOWrapper) -> None:
    """Selects UTF-8 for files and pipes, also on Windows, so that this CLI can read its own output as input."""
    if not stream.isatty() and "PYTHONIOENCODING" not in os.environ:
        stream.reconfigure(encoding="utf-8", newline="\n")
    # Escape characters that the terminal cannot show, instead of failing.
    stream.reconfigure(errors="backslashreplace")


def _suggest(context: click.Context, name: str, *near: str) -> None:
    """Raises a `click.UsageError` that suggests the commands in `near`, if there are any."""
    if near and not context.resilient_parsing:
        context.fail(f"No such command {name!r}. Did you mean {' or '.join(map(repr, near))}?")


class ServiceCommands(click.Group):
    """The subcommands of `lock`, `queue` or `cache`. Adds hints to common usage errors."""

    def resolve_command(
        self, context: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if meant := _FOREIGN_NAMES[str(self.name)].get(args[0]):
            _suggest(context, args[0], meant)
        return super().resolve_command(context, args)

    def invoke(self, context: click.Context) -> Any:
        try:
            return super().invoke(context)
        except click.NoSuchOption as error:
            if not error.option_name[1:].isdigit():
                raise
            hint = "Put a negative number at the end, after `--`."
            raise click.UsageError(f"{error.format_message()} {hint}", error.ctx) from None


class DataCommands(click.Group):
    """The commands that work with data, such as `lock`, `queue` and `cache`. Each is imported on first use."""

    def list_commands(self, context: click.Context) -> list[str]:
        return [*COMMANDS]

    def get_command(self, context: click.Context, name: str) -> click.Command | None:
        return cast(click.Command, import_module(MODULES[name]).command) if name in COMMANDS else None

    def invoke(self, context: click.Context) -> Any:
        try:
            return super().invoke(context)
        except KeyboardInterrupt:
            context.exit(130)
        except UnicodeEncodeError:
            raise click.UsageError("A name or a value that you gave is not valid UTF-8.") from None
        except BrokenPipeError:
            # The reader closed the pipe. click exits silently in this case.
            raise
        except OSError as error:
            _discard_unwritable_output()
            raise CommandFailed(f"{error.filename or 'The output'}: {error.strerror or error}.") from error


class AllCommands(click.CommandCollection):
    """All installed commands. Used for help, for completion and for mistyped commands."""

    def __init__(self, server: click.Group | None) -> None:
        version = click.Option(
            ["--version"],
            is_flag=True,
            expose_value=False,
            is_eager=True,
            callback=_print_versions,
            help="Show the version.",
        )
        sources: list[click.Group] = [DATA] if server is None else [DATA, server]
        super().__init__(
            "mufakat",
            sources,
            help="Locks, queues and a coherent cache over HTTP, replicated by Raft.",
            epilog=_SERVER if server is None else None,
            params=[version],
            context_settings=_SETTINGS,
        )
        self._server = server

    def format_commands(self, context: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Commands for data"):
            formatter.write_dl([each for each in COMMANDS.items() if each[0] not in CONTROL_COMMANDS])
        with formatter.section("Commands for partitions and leaders"):
            formatter.write_dl([*CONTROL_COMMANDS.items()])
        if self._server is not None:
            others = {name: each for name, each in self._server.commands.items() if name not in COMMANDS}
            with formatter.section("Commands that run a cluster"):
                formatter.write_dl([(name, each.get_short_help_str(80)) for name, each in sorted(others.items())])

    def resolve_command(
        self, context: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if self._server is None and args[0] not in COMMANDS:
            context.fail(f"No such command `{args[0]}`. {_SERVER}")
        if self.get_command(context, args[0]) is None:
            from difflib import get_close_matches

            # Search for similar names here, because click does not do that for a `CommandCollection`.
            _suggest(context, args[0], *get_close_matches(args[0], self.list_commands(context), 2))
        return super().resolve_command(context, args)


DATA = DataCommands("mufakat", context_settings=_SETTINGS)


def _print_versions(context: click.Context, _: click.Parameter, is_asked: bool) -> None:
    if not is_asked or context.resilient_parsing:
        return
    from importlib.metadata import distributions

    from .version import library_version, running_version

    has_server = any(distributions(name="mufakat-server"))
    server = running_version("mufakat-server") if has_server else ""
    library = library_version()
    click.echo(f"mufakat, version {library}")
    if has_server:
        click.echo(f"mufakat-server, version {server}")
    if has_server and server != library:
        click.echo("The library and the server are from different releases. Install both from one release.", err=True)
    context.exit()
