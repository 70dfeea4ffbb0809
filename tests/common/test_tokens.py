"""Tests the syntax of access tokens, and the ranges of names that their prefixes select."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mufakat_server.common.settings.tokens import PREFIXES_MAX, Token, narrowed, page_in, parse_tokens
from mufakat_server.common.structures.sorted_set import SortedSet


def test_names_default_to_the_role_and_prefixes_to_all_names():
    assert parse_tokens("client:a:b=c:defg, client token=secret-2 name=ci ,client:secret-3,admin:secret-4") == (
        Token("client", "a:b=c:defg", "client"),
        Token("client", "secret-2", "ci"),
        Token("client", "secret-3", "client-2"),
        Token("admin", "secret-4", "admin"),
    )


def test_prefixes_are_sorted_and_do_not_overlap():
    (token,) = parse_tokens("reader token=secret-1 prefix=orders:eu:*  prefix=kö\tprefix=orders:* prefix=orders:")

    assert (token.prefixes, token.is_limited) == (("kö", "orders:"), True)
    assert "secret-1" not in repr(token)


@pytest.mark.parametrize(
    "rest",
    [
        "orders:*",
        "prefix=",
        "prefix=*",
        "prefix=a*b",
        "prefix=k\ufffd",
        "prefix=a,b",
        "prefixes=a",
        "prefix='a:'",
        "prefix=a:;prefix=b:",
        "token=secret-2",
        "name=a name=b",
        "name=",
        " ".join(f"prefix={number}:" for number in range(PREFIXES_MAX + 1)),
    ],
)
def test_mistake_is_rejected_without_quoting_the_secret(rest):
    with pytest.raises(ValueError, match="entry") as raised:
        parse_tokens(f"client token=secret-1 {rest}")

    assert "secret-1" not in str(raised.value)


def test_token_cannot_lose_its_prefixes_in_a_shell():
    """Without quotes, a shell cuts the value at the first space and takes the other words as variables."""
    with pytest.raises(ValueError, match="put the whole value in quotes"):
        parse_tokens("admin:secret-1,client")
    with pytest.raises(ValueError, match="must look like"):
        parse_tokens("admin:secret-1,client:secret-2 prefix=orders:")


WORDS = st.text("ab", max_size=4)


@pytest.mark.long
@given(st.sets(WORDS.filter(bool)), st.sets(WORDS.filter(bool), max_size=3), WORDS, WORDS, st.integers(1, 5))
def test_page_has_the_first_allowed_names(names, prefixes, wanted, after, count):
    (token,) = parse_tokens(" ".join(["client token=secret-1", *(f"prefix={each}" for each in prefixes)]))
    index = SortedSet()
    for name in names:
        index.add(name)

    page = page_in(narrowed(token.prefixes, wanted), lambda *at: [*index.begins_with(*at[:2])][: at[2]], after, count)

    allowed = [name for name in sorted(names) if name.startswith(tuple(prefixes) or "")]
    assert page == [name for name in allowed if name.startswith(wanted) and name > after][:count]
