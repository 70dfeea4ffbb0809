"""Prepares a command for the slow log, `MONITOR` and the audit log: truncates it and removes access tokens."""

from mufakat_server.common.settings.tokens import SECRET_LENGTH_MIN, Tokens

REDACTED = b"(redacted)"
#: Only words up to this length are compared with the tokens, because each comparison computes a digest.
TOKEN_BYTES_MAX = 4 << 10
#: In Redis, these subcommands set passwords. They fail here, but a script that sets up a server still sends them.
_SETS_PASSWORD = frozenset({(b"ACL", b"SETUSER"), (b"SENTINEL", b"SET"), (b"SENTINEL", b"CONFIG")})
_PASSWORD_PARAMETERS = frozenset({b"requirepass", b"masterauth", b"tls-key-file-pass", b"tls-client-key-file-pass"})


def without_tokens(words: list[bytes], tokens: Tokens) -> list[bytes]:
    """Hides all arguments of commands with passwords, because even a wrong password is often nearly right. In other
    commands, hides each word that is a token, which a user may have pasted in the wrong place."""
    name = words[0].upper()
    if name in (b"AUTH", b"HELLO"):
        return [words[0], *(word if word in (b"2", b"3") else REDACTED for word in words[1:])]
    if len(words) > 2 and _sets_password(name, words):
        return [words[0], unless_token(words[1], tokens), *[REDACTED] * (len(words) - 2)]
    return [unless_token(word, tokens) for word in words]


def unless_token(word: bytes, tokens: Tokens) -> bytes:
    is_token = SECRET_LENGTH_MIN <= len(word) <= TOKEN_BYTES_MAX and tokens.find(word.decode("latin-1")) is not None
    return REDACTED if is_token else word


def shortened(words: list[bytes], tokens: Tokens, *, words_max: int, word_bytes_max: int) -> list[bytes]:
    """Works like `without_tokens`, and truncates the command in the format of Redis's slow log."""
    kept = words if len(words) <= words_max else words[: words_max - 1]
    shown = [_cut(word, word_bytes_max) for word in without_tokens(kept, tokens)]
    return shown if kept is words else [*shown, b"... (%d more arguments)" % (len(words) - len(kept))]


def _sets_password(name: bytes, words: list[bytes]) -> bool:
    if name == b"CONFIG":
        return words[1].upper() == b"SET" and not _PASSWORD_PARAMETERS.isdisjoint(map(bytes.lower, words[2:]))
    return name in (b"ACL", b"SENTINEL") and (name, words[1].upper()) in _SETS_PASSWORD


def _cut(word: bytes, bytes_max: int) -> bytes:
    return word if len(word) <= bytes_max else b"%b... (%d more bytes)" % (word[:bytes_max], len(word) - bytes_max)
