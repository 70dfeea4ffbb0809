"""Prevents a node from serving a network without authentication, unless its operator has chosen that."""

from ..hosts import is_loopback
from .config import Settings, SettingsError


def is_open_by_accident(settings: Settings) -> bool:
    """Returns True if other machines would get full access through the HTTP port and the Redis port.

    A token file counts even if it has no tokens, because the node then rejects every client.
    """
    if settings.auth_tokens or settings.auth_tokens_file or settings.allow_anonymous:
        return False
    # A resolver may send a name such as `x.localhost` to another address.
    return not is_loopback(settings.exposed_host) or settings.exposed_host.endswith(".localhost")


def check_exposure(settings: Settings) -> None:
    """Raises SettingsError if the node must not open its client ports."""
    if is_open_by_accident(settings):
        raise SettingsError(
            "MUFAKAT_AUTH_TOKENS",
            f"there are no tokens, so anyone who can reach {settings.exposed_host} would have full access. Set it to "
            "admin:TOKEN, where TOKEN is the output of `openssl rand -hex 16`. Or set MUFAKAT_ALLOW_ANONYMOUS=true "
            "if you trust the whole network",
        )
