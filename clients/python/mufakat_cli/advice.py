"""Rewrites the commands that a message suggests, so that the user can copy them.

Messages are written with `mufakat` commands in backticks. The user may have another way to run them:

    written                      with make                     with Compose alone
    `mufakat up --mode local`    `make up MODE=local`
    `mufakat logs node2`         `make logs NODE=node2`        `docker compose logs node2`
    `mufakat watch`              `.venv/bin/mufakat watch`     `docker compose exec node1 mufakat watch`

In a pod, these become `kubectl -n apps logs node2` and `kubectl -n apps exec node1 -- mufakat watch`.
"""

import os
import re
import shlex
import shutil
import sys
from collections.abc import Iterable

from . import COMMANDS

#: The Makefile sets this variable to "make", a compose file to its `docker compose` command, and a pod to its
#: `kubectl` command. The name begins with an underscore, because nodes reject unknown
#: variables that begin with MUFAKAT_.
CALLER_VARIABLE = "_MUFAKAT_CALLER"

#: The make variable of each flag.
MAKE_VARIABLES = {
    "--topology": "TOPOLOGY",
    "--mode": "MODE",
    "--port-offset": "PORT_OFFSET",
    "--timeout": "TIMEOUT",
    "--group": "GROUP",
    "--force": "FORCE",
}
#: The commands that are make targets, each with the make variable of its positional argument, if it has one.
MAKE_TARGETS = {"up": "", "down": "", "status": "", "kill-leader": "", "start": "NODE", "logs": "NODE", "scale": "N"}
#: The commands that Compose has under the same name.
COMPOSE_COMMANDS = frozenset({"up", "down", "start", "stop", "kill", "logs"})


def advice(text: str, names: Iterable[str] = ()) -> str:
    """Returns the text with its commands and flags in the user's syntax.

    `names` are the user's names in the text, such as queues. If one looks like a command, the text stays unchanged.
    """
    if any("`" in name or name.startswith(("mufakat ", "--")) for name in names):
        return text
    text = re.sub(r"`mufakat ([^`]+)`", lambda found: f"`{command_line(found[1])}`", text)
    if is_make():
        text = re.sub(r"`(--[^`]+)`", lambda found: f"`{_make_arguments(found[1]) or found[1]}`", text)
    return text


def suggest(*arguments: str) -> str:
    """Returns a command in backticks, for a message that contains user data and so must not be rewritten."""
    return f"`{command_line(shlex.join(arguments))}`"


def is_make() -> bool:
    """Returns True if the project's Makefile started this program."""
    return os.environ.get(CALLER_VARIABLE) == "make"


def is_kubernetes() -> bool:
    """Returns True if this program runs in a pod of the project's manifests."""
    return os.environ.get(CALLER_VARIABLE, "").startswith("kubectl")


def kubectl(arguments: str) -> str:
    """Returns a command for the pod's namespace, in backticks."""
    return f"`{os.environ[CALLER_VARIABLE]} {arguments}`"


def command_line(arguments: str) -> str:
    """Returns what the user types to run `mufakat` with these arguments."""
    name, _, rest = arguments.partition(" ")
    caller = os.environ.get(CALLER_VARIABLE, "")
    if is_make() and name in MAKE_TARGETS and (variables := _make_arguments(rest, MAKE_TARGETS[name])) is not None:
        return f"make {name} {variables}".rstrip()
    if caller.startswith("docker compose"):
        if name in COMPOSE_COMMANDS and "--" not in rest:
            return f"{caller} {arguments}"
        if name in COMMANDS and (service := os.environ.get("MUFAKAT_NODE_ID")):
            return f"{caller} exec {service} mufakat {arguments}"
    if is_kubernetes():
        if name == "logs" and rest:
            return f"{caller} {arguments}"
        # The pod of a Job is no node, so it names the first member.
        pod = os.environ.get("MUFAKAT_NODE_ID") or os.environ.get("MUFAKAT_CLUSTER", "").partition("=")[0]
        return f"{caller} exec {pod} -- mufakat {arguments}"
    return f"{program()} {arguments}"


def assignment(variable: str, value: str, platform: str = sys.platform) -> str:
    """Returns the command that sets an environment variable: for PowerShell on Windows, otherwise for sh."""
    if platform == "win32":
        escaped = value.replace("'", "''")
        return f"$env:{variable} = '{escaped}'"
    return f"export {variable}={shlex.quote(value)}"


def installation(*arguments: str) -> str:
    """Returns the command that installs packages for this program. An environment of `uv tool` has no pip."""
    # Imported lazily, so that commands start fast.
    from importlib.util import find_spec

    if find_spec("pip"):
        return shlex.join((sys.executable, "-m", "pip", "install", *arguments))
    return shlex.join(("uv", "pip", "install", "--python", sys.executable, *arguments))


def program() -> str:
    """Returns the shell-quoted command that runs this program from the working directory."""
    called = sys.argv[0]
    # On Windows, always use the plain name: a shell there treats a quoted path as a string, not as a command.
    if os.path.basename(called) != "mufakat" or os.sep != "/" or shutil.which("mufakat") == called:
        return "mufakat"
    return shlex.quote(min(called, os.path.relpath(called), key=len))


def _make_arguments(arguments: str, positional: str = "") -> str | None:
    """Converts arguments to make variables. Returns None if an argument has no variable."""
    variables: dict[str, str] = {}
    words = iter(arguments.split())
    for word in words:
        if word in MAKE_VARIABLES:
            variables[MAKE_VARIABLES[word]] = "1" if word == "--force" else next(words, "...")
        elif positional and positional not in variables and not word.startswith("-"):
            variables[positional] = word
        else:
            return None
    return " ".join(f"{name}={value}" for name, value in variables.items())
