"""Checks whether an access token allows a request. All protocols use these checks.

Also computes the scopes of a token's idempotency keys, which `services.base.replicated.key_scopes` describes.
"""

from collections.abc import Iterable
from hmac import digest

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.settings.tokens import DEFAULT_NAME, Token

from .errors import refused
from .operation import Right

#: Maximum length of a name that an error message quotes.
QUOTED_LENGTH_MAX = 100

_RANKS = {"public": 0, "reader": 1, "client": 2, "admin": 3}
DIGEST_BYTES = 8


def check_role(token: Token | None, needed: Right) -> None:
    """Raises a 403 `ApiError` if the role is lower than `needed`. The token is None if authentication is off."""
    if token is not None and _RANKS[token.role] < _RANKS[needed]:
        raise refused("forbidden", f"This requires the role `{needed}`; your token has the role `{token.role}`.")


def check_names(token: Token, names: Iterable[str | None]) -> None:
    """Raises a 403 `ApiError` unless each name starts with one of the token's prefixes. Skips names that are None."""
    for name in names:
        if name is not None and not name.startswith(token.prefixes):
            raise name_refused(token, name)


def name_refused(token: Token, name: str) -> ApiError:
    return out_of_bounds(token, f"`{name[:QUOTED_LENGTH_MAX]}`" if name else "all names")


def out_of_bounds(token: Token, what: str) -> ApiError:
    """Returns the 403 error for a token that is limited to name prefixes and therefore may not use `what`."""
    prefixes = " or ".join(f"`{prefix}`" for prefix in token.prefixes)
    detail = f"Your token is limited to names beginning with {prefixes}, so it cannot use {what}."
    return refused("forbidden", detail, prefixes=list(token.prefixes))


def scope_of(token: Token, cluster_secret: str) -> str:
    """The cluster secret is the key of the digest. Without it, a reader of a backup cannot test guessed tokens."""
    if token.has_default_name:
        key = cluster_secret.encode("utf-8", "surrogateescape")
        return "#" + digest(key, f"idempotency scope {token.secret}".encode(), "sha256")[:DIGEST_BYTES].hex()
    return f"={token.name}" if DEFAULT_NAME.fullmatch(token.name) else token.name


def outdated_scopes_of(token: Token) -> tuple[str, ...]:
    """Returns the outdated scopes in which the token may have keys, the latest first. Most tokens have none."""
    if not DEFAULT_NAME.fullmatch(token.name):
        return ()
    return token.name, *filter(DEFAULT_NAME.fullmatch, token.former_names)
