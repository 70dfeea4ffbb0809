"""Loads a node's settings from the environment, `--env-file` and flags. Messages name the line of the file."""

import os
from collections.abc import Mapping
from pathlib import Path

import click

from mufakat_server.common.settings.config import Settings, SettingsError
from mufakat_server.common.settings.env_file import EnvFile, EnvFileError, read_env_file
from mufakat_server.common.settings.exposure import check_exposure
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.settings.placeholders import check_secrets
from mufakat_server.common.settings.review import review_memory_limit, review_names, review_values
from mufakat_server.common.settings.token_file import read_lines, tokens_in
from mufakat_server.common.settings.variable_names import VARIABLE_PREFIX
from mufakat_server.services.tools.launcher.errors import UsageError, as_usage_error

ENV_FILE = click.option(
    "--env-file",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Read settings from FILE, with lines such as MUFAKAT_NODE_ID=node1. They override the environment.",
)
NODE = click.option(
    "--node",
    "address",
    default="",
    metavar="HOST:PORT",
    help="The nodes to contact, separated by commas. Default: the running cluster of `mufakat up`, or else "
    "MUFAKAT_NODES, or else MUFAKAT_CLUSTER.",
)


def take_env_file(path: Path) -> EnvFile:
    """Loads the variables of a file into the environment. Raises UsageError if the file is invalid."""
    try:
        file = read_env_file(path)
    except EnvFileError as error:
        raise UsageError(f"{path}: {error}.") from error
    for name, value in file.values.items():
        try:
            os.environ[name] = value
        except UnicodeEncodeError:
            raise UsageError(f"{file.place_of(name)}the value needs a UTF-8 locale; set LC_ALL=C.UTF-8.") from None
    return file


def settings_to_serve(
    path: Path | None, flags: Mapping[str, str | None], *, is_check: bool = False
) -> tuple[Settings, list[str]]:
    """Returns the settings and the warnings about them. Raises UsageError if the node must not start.

    With `is_check`, a memory limit into which no node fits is an error too. A node only warns about it, so that
    it can still vote and serve its data.
    """
    file = EnvFile() if path is None else take_env_file(path)
    by_flag = {VARIABLE_PREFIX + name.upper() for name, value in flags.items() if value is not None}

    def located(problem: SettingsError) -> str:
        return str(problem) if problem.variable in by_flag else f"{file.place_of(problem.variable)}{problem}"

    warnings = [
        f"{file.place_of(name)}{name}: replaces the value of line {earlier}; set each variable only once"
        for name, lines in file.lines.items()
        if name.startswith(VARIABLE_PREFIX)
        for earlier in lines[:-1]
    ]
    warnings += map(located, review_names(os.environ, file.lines))
    try:
        settings = load_settings(os.environ, flags)
        warnings += map(located, check_secrets(settings.auth_tokens, settings.cluster_secrets))
        check_exposure(settings)
    except SettingsError as error:
        # Show the warnings too, because an ignored line may be the cause of the error.
        raise UsageError("\n".join([*warnings, located(error)])) from error
    warnings += map(located, review_values(settings, file.lines))
    too_low = [*map(located, review_memory_limit(settings.memory_limit_bytes))]
    if too_low and is_check:
        raise UsageError("\n".join(warnings + too_low))
    return settings, warnings + too_low


def check_packages(settings: Settings) -> None:
    """Raises UsageError if a setting needs a missing package."""
    # Imported lazily, so that the other commands start fast.
    from mufakat_server.services.cache.local.lines import make_local_lines

    if "cache" in settings.groups:
        with as_usage_error(SettingsError):
            make_local_lines(settings)


def check_files(settings: Settings) -> None:
    """Reads the certificates and the token file as a starting node does. Raises UsageError."""
    # Imported lazily, so that the other commands start fast.
    from mufakat_server.services.base.node.tls_setup import encryption

    with as_usage_error(SettingsError):
        encryption(settings)
        if settings.auth_tokens_file:
            tokens_in(read_lines(settings.auth_tokens_file), settings.auth_tokens)
