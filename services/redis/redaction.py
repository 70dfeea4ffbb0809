"""Prepares a command for the slow log, `MONITOR` and the audit log: truncates it and removes access tokens."""

from mufakat_server.common.tokens import SECRET_LENGTH_MIN, Tokens

REDACTED = b"(redacted)"
#: Only words up to this length are compared with the tokens, because each comparison computes a digest.
TOKEN_BYTES_MAX = 4 << 10


def without_tokens(words: list[bytes], tokens: Tokens) -> list[bytes]:
    """Hides all arguments of `AUTH` and `HELLO`, because even a wrong password is often nearly right. In other
    commands, hides each word that is a token, which a user may have pasted in the wrong place."""
    if words[0].upper() in (b"AUTH", b"HELLO"):
        return [words[0], *(word if word in (b"2", b"3") else REDACTED for word in words[1:])]
    return [REDACTED if _is_token(word, tokens) else word for word in words]


def shortened(words: list[bytes], tokens: Tokens, *, words_max: int, word_bytes_max: int) -> list[bytes]:
    """Works like `without_tokens`, and truncates the command in the format of Redis's slow log."""
    kept = words if len(words) <= words_max else words[: words_max - 1]
    shown = [_cut(word, word_bytes_max) for word in without_tokens(kept, tokens)]
    return shown if kept is words else [*shown, b"... (%d more arguments)" % (len(words) - len(kept))]


def _is_token(word: bytes, tokens: Tokens) -> bool:
    return SECRET_LENGTH_MIN <= len(word) <= TOKEN_BYTES_MAX and tokens.find(word.decode("latin-1")) is not None


def _cut(word: bytes, bytes_max: int) -> bytes:
    return word if len(word) <= bytes_max else b"%b... (%d more bytes)" % (word[:bytes_max], len(word) - bytes_max)
