"""Tests the format of the token file."""

import os
from random import Random

import pytest

from mufakat_server.common.settings.parsers import SettingsError
from mufakat_server.common.settings.token_file import FILE_BYTES_MAX, read_lines, remaining_in, tokens_in
from mufakat_server.common.settings.tokens import Token, parse_tokens

TEXT = "# Büro\nadmin:secret-of#admin\n\nclient name=shop prefix=größe:* token=secret-of-shop  # until May\n"
TOKENS = (Token("admin", "secret-of#admin", "admin"), Token("client", "secret-of-shop", "shop", ("größe:",)))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_break", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("text", [TEXT, TEXT.rstrip()], ids=["line break at the end", "none"])
def test_encodings_and_line_breaks_give_the_same_tokens(tmp_path, encoding, line_break, text):
    (tmp_path / "tokens").write_bytes(text.replace("\n", line_break).encode(encoding))

    assert tokens_in(read_lines(str(tmp_path / "tokens")), ()) == TOKENS


def test_default_names_continue_after_those_of_the_setting():
    tokens = tokens_in(["client:22222222,reader:33333333", "client:44444444"], parse_tokens("client:11111111"))

    assert [token.name for token in tokens] == ["client", "client-2", "reader", "client-3"]


@pytest.mark.parametrize("data", [b"", b"\xef\xbb\xbf \r\n", b"# nobody\n"])
def test_file_without_entries_has_no_tokens(tmp_path, data):
    (tmp_path / "tokens").write_bytes(data)

    assert tokens_in(read_lines(str(tmp_path / "tokens")), TOKENS[:1]) == TOKENS[:1]


def test_invalid_file_keeps_exactly_the_tokens_of_unchanged_entries():
    """The entries also move, which changes their default names."""
    fixed = parse_tokens("admin:in-the-setting")
    forms = ("client:{}", "client name=shop token={}", "client prefix=a: token={}", "client token={} prefix=a:")
    edits = (
        ("client", "admin"), ("client", "cleint"), ("secret", "other"), ("secret", "sec\u200bret"), ("shop", "mail"),
        (" prefix=a:", ""), ("a:", "a:b"), ("client", "# client"), ("client", "reader:11111111;client"),
        ("client", "// old, client"), (" prefix", ", prefix"),
    )  # fmt: skip
    for seed in range(200):
        random = Random(seed)
        entries = [random.choice(forms).format(f"secret-{number}") for number in range(5)]
        current = tokens_in([*entries, ""], fixed)
        edited = [random.choice((each, each.replace(*random.choice(edits)), "")) for each in entries]
        lines = [each + random.choice(("", " # note")) for each in edited] + ["client:a-new-token", "typo"]
        random.shuffle(lines)

        kept = [token for token, old, new in zip(current[1:], entries, edited, strict=True) if old == new]
        assert remaining_in(lines, fixed, current) == (*fixed, *kept), seed


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        (b"#\nhidden-secret\n", "line 2 must look like"),
        (b"client:hidden\n", "line 1 must have at least 8"),
        (b"client name=hidden prefix=a\n", "line 1 needs one token"),
        (b"client:hidden-one;admin:hidden-two\n", "line 1 has a semicolon"),
        (b"client:$HIDDEN_TOKEN\n", "line 1 is a placeholder"),
        (b"client:hidden-one\nreader:hidden-one\n", "line 2 repeats"),
        (b"client:hidden-in-the-setting\n", "line 1 repeats"),
        (b"client:hidden-one\n" + "client:hidden-two\r\n".encode("utf-16-le"), "line 2 has an invisible"),
        ("client prefix=größe token=hidden-one\n".encode("cp1252"), "not saved as UTF-8"),
        pytest.param(b"#" * (FILE_BYTES_MAX + 1), "has more than", id="too large"),
    ],
)
def test_invalid_file_is_explained_without_its_text(tmp_path, data, problem):
    (tmp_path / "tokens").write_bytes(data)

    with pytest.raises(SettingsError, match=problem) as raised:
        tokens_in(read_lines(str(tmp_path / "tokens")), parse_tokens("admin:hidden-in-the-setting"))

    assert "hidden" not in str(raised.value).lower()


def test_known_file_that_is_cut_inside_a_line_is_rejected():
    cuts = [end for end in range(1, len(TEXT)) if "\n" not in TEXT[end - 1 : end + 1]]

    for end in cuts:
        with pytest.raises(SettingsError, match="seems cut"):
            tokens_in(TEXT[:end].split("\n"), (), TEXT.split("\n"))


def test_named_pipe_is_rejected_instead_of_blocking(tmp_path):
    os.mkfifo(tmp_path / "tokens")

    with pytest.raises(SettingsError, match="not a file"):
        read_lines(str(tmp_path / "tokens"))
