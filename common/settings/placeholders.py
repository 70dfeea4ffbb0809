"""Detects secrets that others know: our published examples, and placeholders such as `$ADMIN_TOKEN`.

Only a shell replaces placeholders. A settings file, `docker run --env-file` and systemd pass them on as text.
A random secret may contain `$` too, so a secret is refused only if all of it is a placeholder.
No message includes any part of a secret.
"""

import re
from collections.abc import Iterable, Mapping

from .parsers import SettingsError
from .tokens import Token

#: Every secret and token that the manual, the Compose files or a docstring has ever shown. Never remove one.
PUBLISHED = frozenset(
    {
        "not-a-secret-set-one-of-your-own",
        "change-this-and-use-the-same-everywhere",
        "change-this-too",
        "and-this-as-well",
        "ADMIN_TOKEN",
        "ORDERS_TOKEN",
        "3f9c0b7e1d",
        "3f9c0b7e1d5a8c24",
        "77a1c4d2e8",
        "77a1c4d2e8b09f63",
        "pa$$word",
    }
)

_TYPICAL_WORD = r"(?i:token|secret|pass|admin|client|reader|mufakat|(?:api|_)key)"
#: A name is in one case, or ends with a typical word like `adminToken`. Random text mixes digits and both cases.
_NAME = rf"(?:[A-Z_][A-Z0-9_]*|[a-z_][a-z0-9_]*|[A-Za-z_]*{_TYPICAL_WORD}[0-9]*)"
#: Without an underscore, digits in several places show random text: `$K7Q2M9XW4ZP8`, but not `$K8STOKEN`.
_NOT_RANDOM = r"(?!(?:[A-Za-z]++[0-9]++){2}[A-Za-z0-9]*\b)"
#: A program, a file or a variable, with optional arguments.
_COMMAND = rf"[ <]*(?:[a-z0-9_./~-]+|\$?{_NOT_RANDOM}{_NAME})(?:[ /|].*)?"
#: A variable or a command in the syntax of a shell, PowerShell, make, Kubernetes, cmd.exe, a template or a manual.
_PLACEHOLDER = re.compile(
    rf"""
    \$+ (?: (?i:env:)\w+ | {_NOT_RANDOM}{_NAME}\b )
    | \$+\{{ {_NOT_RANDOM}{_NAME} (?:[-:=?.].*)? \}}
    | \$+\( {_COMMAND} \) | `{_COMMAND}`
    | \$*\{{\{{ .+ \}}\}}
    | %{_NAME}% | \{{{_NAME}\}} | <(?>{_NAME}\b[-. ]?)+>
    """,
    re.ASCII | re.VERBOSE,
)

_ADVICE = "Placeholders are not replaced: write the secret itself, such as the output of `openssl rand -hex 16`"


def weakness_of(secret: str) -> str:
    """Returns why a node refuses the secret, as the rest of a sentence about it. Returns "" for other secrets."""
    # `docker run --env-file` keeps the quotes around a value.
    bare = secret.strip("'\" ")
    if bare in PUBLISHED:
        return "is a published example, so everyone knows it. Replace it with the output of `openssl rand -hex 16`"
    if _PLACEHOLDER.fullmatch(bare):
        return f"is a placeholder like $NAME, so it can be guessed. {_ADVICE}"
    return ""


def check_secrets(tokens: Iterable[Token], cluster_secrets: Mapping[str, str]) -> list[SettingsError]:
    """Returns warnings about doubtful secrets. Raises `SettingsError` for a published secret or a placeholder."""
    secrets = [
        *(("MUFAKAT_AUTH_TOKENS", f"the token of entry {n}", token.secret) for n, token in enumerate(tokens, 1)),
        *((variable, "the secret", secret) for variable, secret in cluster_secrets.items()),
    ]
    warnings = []
    for variable, subject, secret in secrets:
        if weakness := weakness_of(secret):
            together = ". Then restart all nodes together" if variable == "MUFAKAT_CLUSTER_SECRET" else ""
            raise SettingsError(variable, f"{subject} {weakness}{together}")
        # A short placeholder occurs by chance inside a random secret, so a warning needs a typical word.
        if any(re.search(_TYPICAL_WORD, part) for part in _PLACEHOLDER.findall(secret)):
            warnings.append(SettingsError(variable, f"{subject} may contain a placeholder like $NAME. {_ADVICE}"))
    return warnings
