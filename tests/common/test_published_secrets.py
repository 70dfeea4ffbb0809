"""Tests that a node refuses each secret that our files have ever shown, and that they show no new one."""

import os
import re
from unittest.mock import patch

import pytest

from mufakat_server.common.settings.config import SettingsError
from mufakat_server.common.settings.placeholders import weakness_of
from mufakat_server.common.settings.token_file import tokens_in
from mufakat_server.services.cli.node_settings import settings_to_serve
from mufakat_server.services.tools.launcher.errors import UsageError
from tests.cluster.tools import ROOT

#: The values in the history of the repository. The shorter ones were never valid as a cluster secret.
SECRETS = [
    "not-a-secret-set-one-of-your-own", "change-this-and-use-the-same-everywhere", "and-this-as-well",
    "3f9c0b7e1d5a8c24", "77a1c4d2e8b09f63",
]  # fmt: skip
TOKENS = [*SECRETS, "change-this-too", "ADMIN_TOKEN", "ORDERS_TOKEN", "3f9c0b7e1d", "77a1c4d2e8", "pa$$word"]

#: A literal value that is long enough for a token, in a setting, a default of Compose, or a request.
LITERAL = re.compile(
    r"""(?:\b(?:admin|client|reader):|\ token=|(?:SECRET|SECRET_ACCEPTED|_TOKEN)(?:=|:\ |:-)|Bearer\ |"AUTH\ )
    ["']?([\w-]{8,})(?![\w.(\[-])""",
    re.VERBOSE,
)


def refusal(**environ: str) -> str:
    with patch.dict(os.environ, environ, clear=True), pytest.raises(UsageError) as caught:
        settings_to_serve(None, {})
    return str(caught.value)


@pytest.mark.parametrize("secret", [*SECRETS, f'"{SECRETS[0]}"'])
@pytest.mark.parametrize(
    "variable", ["MUFAKAT_CLUSTER_SECRET", "MUFAKAT_CLUSTER_SECRET_ACCEPTED", "_MUFAKAT_CLUSTER_SECRET_ACCEPTED"]
)
def test_published_cluster_secret_is_refused(variable, secret):
    message = refusal(**{variable: secret})

    assert message.startswith(f"{variable.lstrip('_')}: the secret is a published example")
    assert "openssl rand" in message


@pytest.mark.parametrize("token", TOKENS)
@pytest.mark.parametrize("form", ["reader:", "client name=shop prefix=shop: token="])
def test_published_token_is_refused_in_the_setting_and_in_the_file(form, token):
    entries = ["admin:hush-hush", form + token]

    assert "the token of entry 2 is a published example" in refusal(MUFAKAT_AUTH_TOKENS=",".join(entries))
    with pytest.raises(SettingsError, match="the token of line 2 is a published example"):
        tokens_in(entries, ())


@pytest.mark.long
def test_our_files_show_no_secret_that_a_node_accepts():
    patterns = ["*.md", "Makefile", "docs/**/*.md", "docker/**/*.y*ml", "docker/.env", "common/settings/*.py"]
    patterns += ["clients/python/*.md", "clients/python/examples/**/*.py", "clients/python/examples/**/*.md"]

    shown = {
        (path.name, value)
        for pattern in patterns
        for path in ROOT.glob(pattern)
        for value in LITERAL.findall(path.read_text("utf-8"))
    }

    assert LITERAL.findall("A_SECRET: ${A_SECRET:-some-example} admin:other-one") == ["some-example", "other-one"]
    assert {each for each in shown if not weakness_of(each[1])} == set()
