"""Defines access tokens, and parses the setting that lists them.

    admin:<ADMIN_TOKEN>,client name=orders prefix=orders: prefix=orders- token=<ORDERS_TOKEN>

A token has a role and a secret. Its name identifies it in the audit log and in lists of connections. Its prefixes
limit it to the locks, queues and keys whose names begin with one of them. A token without `name=` gets a *default
name* from its role and position: `client`, `client-2` and so on. So a default name is a label, and no identity.

The example has a token in the short form and one in the long form. The long form ends with the secret. So if a shell
cuts an unquoted value at a space, the secret is missing and the setting is rejected. If the secret came first, the
cut would leave a valid token without its prefix limits.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from hashlib import sha256

from .parsers import parse_list

ROLES = ("reader", "client", "admin")
SECRET_LENGTH_MIN = 8
#: Maximum number of prefixes per token. A request that lists names needs one range scan per prefix.
PREFIXES_MAX = 32

#: Sorted beginnings of names. No prefix begins with another one, so their ranges do not overlap.
Prefixes = tuple[str, ...]
#: The prefixes of a token without a limit: every name begins with the empty text.
ALL_NAMES: Prefixes = ("",)

#: The form of a default name. The group is the role.
DEFAULT_NAME = re.compile(rf"({'|'.join(ROLES)})(?:-[0-9]+)?")


_KEYS = ("token", "name", "prefix")
#: In a prefix, these characters show a mistake: a pattern, quotes, a wrong separator or a wrong encoding.
_NOT_IN_PREFIX = frozenset("*'\";\ufffd")
_SECRET = re.compile(r"[!-+\--~]+", re.ASCII)
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.@-]{0,63}", re.ASCII)
#: Detects tokens that are separated by a semicolon. They would otherwise be read as one long token.
_RUN_TOGETHER = re.compile(rf";\s*({'|'.join(ROLES)})[: ]", re.IGNORECASE)


@dataclass(slots=True)
class Token:
    """Only the name can change. `Tokens.replace` changes it in place, so that open connections show the new name."""

    role: str
    secret: str = field(repr=False)
    name: str
    prefixes: Prefixes = ALL_NAMES
    has_default_name: bool = field(default=False, compare=False)
    #: The other names that this secret has had since the node started.
    former_names: tuple[str, ...] = field(default=(), compare=False)
    is_limited: bool = field(init=False)

    def __post_init__(self) -> None:
        self.is_limited = self.prefixes != ALL_NAMES

    def is_named_by(self, name: str) -> bool:
        """Returns True for the token's name, and for each default name that a token of its role can have."""
        found = DEFAULT_NAME.fullmatch(name)
        return name == self.name or (found is not None and found[1] == self.role)


class Tokens:
    """The valid tokens of a node. Secrets are compared by digest, so timing reveals nothing about them."""

    def __init__(self, tokens: Iterable[Token], *, has_file: bool = False) -> None:
        self._by_digest: dict[bytes, Token] = {}
        self.replace(tokens)
        #: False if authentication is off. This never changes while the node runs, even if no token is left.
        self.are_required: bool = has_file or bool(self._by_digest)

    def replace(self, tokens: Iterable[Token]) -> None:
        self._by_digest = {_digest(token.secret): self._updated(token) for token in tokens}

    def _updated(self, token: Token) -> Token:
        """Returns the object that represents `token` from now on: the existing one, if its rights are the same."""
        before = self.find(token.secret)
        if before is None:
            return token
        former_names = tuple(name for name in (before.name, *before.former_names) if name != token.name)
        kept = before if self.allows(token) else token
        kept.name, kept.has_default_name, kept.former_names = token.name, token.has_default_name, former_names
        return kept

    def __iter__(self) -> Iterator[Token]:
        return iter(self._by_digest.values())

    def find(self, secret: str) -> Token | None:
        return self._by_digest.get(_digest(secret))

    def allows(self, token: Token) -> bool:
        """Returns True if the token's secret is valid with the same role and prefixes. Its name may have changed."""
        current = self.find(token.secret)
        return current is not None and (current.role, current.prefixes) == (token.role, token.prefixes)


def narrowed[Text: (bytes, str)](prefixes: tuple[Text, ...], wanted: Text) -> tuple[Text, ...]:
    """Restricts `prefixes` to names that begin with `wanted`: ("a:", "b:") and "a:x" give ("a:x",)."""
    if wanted.startswith(prefixes):
        return (wanted,)
    return tuple(prefix for prefix in prefixes if prefix.startswith(wanted))


def page_in[Row](prefixes: Prefixes, page: Callable[[str, str, int], list[Row]], after: str, count: int) -> list[Row]:
    """Returns the first `count` rows after the name `after`. Calls `page(prefix, after, count)` for each prefix."""
    rows: list[Row] = []
    for prefix in prefixes:
        rows += page(prefix, after, count - len(rows))
    return rows


def parse_roles(text: str) -> tuple[str, ...]:
    """Parses roles that are separated by commas. No role is written as `none`, because an empty setting is unset."""
    roles = parse_list(text.lower())
    if roles == ("none",):
        return ()
    if not roles or not set(roles) <= set(ROLES):
        raise ValueError(f"{text!r} must list some of {', '.join(ROLES)}, separated by commas, or be none")
    return roles


def parse_tokens(text: str) -> tuple[Token, ...]:
    tokens = parse_entries(text, Counter())
    if len({token.secret for token in tokens}) != len(tokens):
        raise ValueError("the same token is given twice")
    return tuple(tokens)


def parse_entries(text: str, unnamed: Counter[str], place: str = "") -> list[Token]:
    """Parses tokens that are separated by commas. An error names the `place`, or else the number of the entry."""
    # The text is secret, so error messages may quote only the role.
    if found := _RUN_TOGETHER.search(text):
        where = f"{place} has" if place else "there is"
        raise ValueError(f"separate tokens with a comma; {where} a semicolon before {found[1]}:")
    parts = enumerate(parse_list(text), 1)
    return [_parse_token(part, place or f"entry {number}", unnamed) for number, part in parts]


def unnamed_in(tokens: Iterable[Token]) -> Counter[str]:
    """Counts the tokens with a default name such as `client-2`, by role."""
    return Counter(token.role for token in tokens if re.fullmatch(rf"{token.role}(-[0-9]+)?", token.name))


def admin_token(tokens: Iterable[Token]) -> Token | None:
    """Returns the first token that may administer the cluster."""
    return next((token for token in tokens if token.role == "admin" and not token.is_limited), None)


def _parse_token(text: str, entry: str, unnamed: Counter[str]) -> Token:
    """Parses one entry. `unnamed` counts the earlier tokens without a name, by role."""
    role, secrets, names, prefixes = _fields(text, entry)
    if len(secrets) != 1:
        raise ValueError(f"{entry} needs one token=TOKEN; in a shell, put the whole value in quotes")
    (secret,) = secrets
    if len(secret) < SECRET_LENGTH_MIN or not _SECRET.fullmatch(secret):
        raise ValueError(
            f"the token of {entry} must have at least {SECRET_LENGTH_MIN} printable ASCII characters, "
            "without spaces and commas"
        )
    if len(names) > 1 or not all(map(_NAME.fullmatch, names)):
        raise ValueError(f"{entry} may have one name, of 1-64 letters, digits, '-', '_', '.' and '@'")
    if names:
        return Token(role, secret, names[0], _parse_prefixes(prefixes, entry))
    unnamed[role] += 1
    name = role if unnamed[role] == 1 else f"{role}-{unnamed[role]}"
    return Token(role, secret, name, _parse_prefixes(prefixes, entry), has_default_name=True)


def _fields(text: str, entry: str) -> tuple[str, list[str], list[str], list[str]]:
    """Returns the role of an entry, and the values that it gives for `token`, `name` and `prefix`."""
    first, *words = text.split()
    role, colon, secret = first.partition(":")
    pairs = [word.partition("=")[::2] for word in words]
    if role not in ROLES or (colon and words) or any(key not in _KEYS for key, _ in pairs):
        raise ValueError(
            f"{entry} must look like role:token or `role name=NAME prefix=PREFIX token=TOKEN`, with a role of "
            f"{', '.join(ROLES)}; tokens are separated by commas"
        )
    secrets, names, prefixes = ([value for key, value in pairs if key == wanted] for wanted in _KEYS)
    return role, [secret] if colon else secrets, names, prefixes


def _parse_prefixes(texts: list[str], entry: str) -> Prefixes:
    given = {text.removesuffix("*") for text in texts}
    if len(given) > PREFIXES_MAX:
        raise ValueError(f"{entry} may have at most {PREFIXES_MAX} prefixes")
    if not all(prefix and prefix.isprintable() and _NOT_IN_PREFIX.isdisjoint(prefix) for prefix in given):
        raise ValueError(f"a prefix of {entry} must look like `orders:` or `orders:*`; no quotes, `;` or other `*`")
    outermost = [prefix for prefix in given if not prefix.startswith(tuple(given - {prefix}))]
    return tuple(sorted(outermost)) or ALL_NAMES


def _digest(secret: str) -> bytes:
    return sha256(secret.encode("utf-8", "surrogateescape")).digest()
