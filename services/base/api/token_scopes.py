"""Computes the scopes of a token's idempotency keys. `services.base.replicated.key_scopes` describes their forms."""

from hmac import digest

from mufakat_server.common.settings.tokens import DEFAULT_NAME, Token

DIGEST_BYTES = 8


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
