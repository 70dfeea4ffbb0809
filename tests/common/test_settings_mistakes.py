"""Tests the errors and warnings for settings that a shell would read differently, or that have no effect."""

import json
import os
import random
import string
import subprocess
import sys
from pathlib import Path
from unittest.mock import patch

import pytest

from mufakat_server.common.settings.placeholders import check_secrets
from mufakat_server.services.cli.node_settings import settings_to_serve
from mufakat_server.services.tools.launcher.errors import UsageError
from mufakat_server.services.tools.launcher.home import Home
from tests.cluster.tools import mufakat
from tests.services.base.failing_start import serve

TOKENS = "MUFAKAT_AUTH_TOKENS=admin:hush-hush"


@pytest.fixture(autouse=True)
def empty_environment(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with patch.dict(os.environ, {"HOME": str(tmp_path / "home")}, clear=True):
        yield


def load(text, **flags):
    Path("node.env").write_text(f"# first\n{text}\n")
    return settings_to_serve(Path("node.env"), flags)


@pytest.mark.parametrize(
    "secret",
    [
        "$ADMIN_TOKEN", "${ADMIN_TOKEN}", "$(ADMIN_TOKEN)", "%ADMIN_TOKEN%", "$env:ADMIN_TOKEN", "{{admin_token}}",
        "$adminToken", "$$ADMIN_TOKEN", '"$ADMIN_TOKEN"', "${TOKEN:?required}", "${TOKEN:-}",
        "$PASSWORD", "$OPS_CREDENTIAL", "${{secrets.ADMIN}}", "$(uuidgen)", "$(</run/admin)", "$QXZJWKVB",
        "$K8S_ADMIN_TOKEN", "$E2E_TOKEN", "$ADMIN_TOKEN_2026", "${APIKEY}", "${ADMIN_TOKEN:-changeme}", "$APIToken",
        "${env:ADMIN_TOKEN}", "$(<token.txt)", "<ADMIN_TOKEN>", "<your-token-here>", "{ADMIN_TOKEN}",
    ],
)  # fmt: skip
@pytest.mark.parametrize("form", ["client:", "client name=shop token="])
def test_placeholder_is_rejected_as_a_token(secret, form):
    with pytest.raises(UsageError, match=r"^node.env: line 2: MUFAKAT_AUTH_TOKENS: .* entry 2 .* guessed") as caught:
        load(f"{TOKENS},{form}{secret}")

    assert secret not in str(caught.value)
    assert "hush" not in str(caught.value)


@pytest.mark.parametrize(
    "secret", ['"$CLUSTER_SECRET"', "$(openssl rand -hex 32)", "$( openssl rand -hex 32 )", "`cat /etc/cluster`"]
)
def test_placeholder_is_rejected_in_the_environment_and_in_a_flag(secret):
    with pytest.raises(UsageError, match=r"^MUFAKAT_CLUSTER_SECRET: .* guessed"):
        load("MUFAKAT_CLUSTER_SECRET=the-flag-overrides-this", cluster_secret=secret)
    os.environ["MUFAKAT_CLUSTER_SECRET"] = secret
    with pytest.raises(UsageError, match=r"^MUFAKAT_CLUSTER_SECRET: .* guessed"):
        settings_to_serve(None, {})


@pytest.mark.parametrize("assignment", ["auth-tokens=admin:$ADMIN_TOKEN", "cluster-secret=${CLUSTER_SECRET}"])
def test_local_cluster_does_not_save_a_placeholder(tmp_path, assignment):
    home = Home(tmp_path / "cluster")

    result = mufakat(home, "config", "set", assignment)

    assert "can be guessed" in result.output
    assert (result.exit_code, home.cluster(), home.stored_secret()) == (UsageError.exit_code, None, "")


@pytest.mark.parametrize("secret", ["hu$$hush", "$K7Q2M9XW4ZP8", "$TOKEN_9f8a7b6c5d4e", "$2b$12$R9h/cIPz0gi.URNNX3k"])
def test_secret_may_contain_a_dollar_sign(secret):
    settings, warnings = load(f"MUFAKAT_AUTH_TOKENS=admin:{secret}")

    assert (settings.auth_tokens[0].secret, warnings) == (secret, [])


@pytest.mark.parametrize(
    "secret",
    ["x7Kp2$SecretHorseBatteryStaple", "Xk9#q2L$admin", "$SecretHorseBattery", "not-a-secret-of-anyone-else"],
)
def test_secret_that_is_not_entirely_a_placeholder_is_accepted(secret):
    settings, _ = load(f"MUFAKAT_AUTH_TOKENS=admin:{secret}\nMUFAKAT_CLUSTER_SECRET={secret:->16}")

    assert (settings.auth_tokens[0].secret, settings.cluster_secret.lstrip("-")) == (secret, secret)


def test_token_lines_of_the_security_page_are_rejected_in_a_settings_file():
    page = Path(__file__).parents[2] / "docs/operate/security.md"
    first, second = (line for line in page.read_text("utf-8").splitlines() if "MUFAKAT_AUTH_TOKENS=" in line)

    for line in (first, second):
        with pytest.raises(UsageError, match="can be guessed"):
            load(line)


@pytest.mark.parametrize("others", ["", "_-", "$%_{}()", string.punctuation])
def test_random_secrets_that_begin_with_a_dollar_sign_are_accepted(others):
    choices = random.Random(1).choices
    secrets = ["$" + "".join(choices(string.ascii_letters + string.digits + others, k=15)) for _ in range(5_000)]

    assert [secret for secret in secrets if check_secrets((), {"MUFAKAT_CLUSTER_SECRET": secret})] == []


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("AUTH_TOKENS=admin:hush-hush", "line 2: AUTH_TOKENS: is ignored; perhaps you mean MUFAKAT_AUTH_TOKENS"),
        ("auth_token=admin:hush-hush", "line 2: auth_token: is ignored; perhaps you mean MUFAKAT_AUTH_TOKENS"),
        ("TZ=UTC\nJOIN=true", "line 3: JOIN: is ignored; perhaps you mean MUFAKAT_JOIN"),
        (f"{TOKENS}\n{TOKENS}2", "line 3: MUFAKAT_AUTH_TOKENS: replaces the value of line 2"),
        ("MUFAKAT_AUTH_TOKENS=", "line 2: MUFAKAT_AUTH_TOKENS: authentication is off"),
        ("MUFAKAT_TOKEN=hush-hush", "line 2: MUFAKAT_TOKEN: authentication is off"),
        (f"{TOKENS}$TOKEN", "line 2: MUFAKAT_AUTH_TOKENS: the token of entry 1 may contain a placeholder"),
        (f"{TOKENS},client:a-$TOKEN2", "line 2: MUFAKAT_AUTH_TOKENS: the token of entry 2 may contain a placeholder"),
        ("MUFAKAT_DATA_DIR=$HOME/data", "line 2: MUFAKAT_DATA_DIR: quotes and placeholders"),
        ("MUFAKAT_AUDIT_FILE=${LOGS}/audit", "line 2: MUFAKAT_AUDIT_FILE: quotes and placeholders"),
        ("MUFAKAT_DATA_DIR=~no-such-user/data", "line 2: MUFAKAT_DATA_DIR: `~` is the literal name"),
        (f"MUFAKAT_DATA_DIR=/data {TOKENS}", "line 2: MUFAKAT_DATA_DIR: the value contains another setting"),
        (f"MUFAKAT_CLUSTER_SECRET=a {TOKENS}", "line 2: MUFAKAT_CLUSTER_SECRET: the value contains another setting"),
    ],
    ids=lambda text: text[:20],
)
def test_warning_names_the_line_and_no_secret(text, expected):
    _, (warning,) = load(text)

    assert warning.startswith(f"node.env: {expected}")
    assert "hush" not in warning


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("MUFAKAT_REDIS_PORT=$PORT", "line 2: MUFAKAT_REDIS_PORT: .* not a whole number"),
        ("MUFAKAT_AUTH_TOKEN=admin:hush-hush", "line 2: MUFAKAT_AUTH_TOKEN: there is no such setting"),
        (f"MUFAKAT_NODE_ID=node1 {TOKENS}", "line 2: MUFAKAT_NODE_ID: the value contains another setting"),
        ("CLUSTER_SECRET=hush\nMUFAKAT_CLUSTER=node1=a:1,node2=b:1", "line 2: CLUSTER_SECRET: .*\n.* must be set"),
    ],
)
def test_error_names_the_line_and_no_secret(text, expected):
    with pytest.raises(UsageError, match=expected) as caught:
        load(text)

    assert "hush" not in str(caught.value)


@pytest.mark.parametrize(
    ("value", "meant"),
    [
        (1, "1 GiB, write 1073741824"),
        (80, "80 MiB, write 83886080"),
        (2048, "2048 MiB, write 2147483648"),
        (2097152, "2097152 KiB, write 2147483648"),
    ],
)
def test_memory_limit_in_another_unit_gets_a_warning_with_the_value_in_bytes(value, meant):
    settings, (warning,) = load(f"MUFAKAT_MEMORY_LIMIT_BYTES={value}")

    assert warning.startswith("node.env: line 2: MUFAKAT_MEMORY_LIMIT_BYTES: the unit is bytes")
    assert warning.endswith(f"If you mean {meant}")
    assert settings.memory_limit_bytes == value


def test_backup_names_the_invalid_line(tmp_path):
    Path("node.env").write_text("MUFAKAT_REDIS_PORT=$PORT\n")

    result = mufakat(Home(tmp_path), "backup", "--group", "lock", "--env-file", "node.env", "lock.backup")

    assert result.output.startswith("node.env: line 1: MUFAKAT_REDIS_PORT: ")


@pytest.mark.long
@pytest.mark.cluster
def test_node_logs_a_warning_only_for_important_names_in_the_environment():
    Path("a-file").touch()
    # The node ends by itself, because it cannot create its data directory.
    _, log = serve(Path.cwd(), AUTH_TOKENS="admin:hush-hush", LOG_LEVEL="debug", MUFAKAT_DATA_DIR="a-file/data")

    warnings = [line["event"] for line in map(json.loads, log.splitlines()) if line["level"] == "warning"]
    assert warnings == ["AUTH_TOKENS: is ignored; perhaps you mean MUFAKAT_AUTH_TOKENS"]


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="other systems always use UTF-8")
def test_value_that_the_locale_cannot_encode_is_reported_with_its_line():
    Path("node.env").write_text("MUFAKAT_NODE_ID=é\n", "utf-8")
    command = [Path(sys.executable).with_name("mufakat"), "serve", "--env-file", "node.env"]

    done = subprocess.run(command, env={"LC_ALL": "C", "PYTHONUTF8": "0"}, capture_output=True, check=False)

    assert done.stderr.startswith(b"node.env: line 1: the value needs a UTF-8 locale")


def test_tilde_is_the_home_directory(tmp_path):
    settings, warnings = load("MUFAKAT_DATA_DIR=~/a\nMUFAKAT_LOG_FILE=~/b\nMUFAKAT_AUDIT_FILE=~/c")
    home = Home.from_environ({"MUFAKAT_HOME": "~/d"})

    paths = [settings.data_dir, settings.log_file, settings.audit_file, str(home.root)]
    assert (paths, warnings) == ([f"{tmp_path}/home/{name}" for name in "abcd"], [])


def test_existing_folder_named_tilde_stays_in_use(tmp_path):
    Path("~/data").mkdir(parents=True)
    Path("home/data").mkdir(parents=True)

    settings, warnings = load("MUFAKAT_DATA_DIR=~/data\nMUFAKAT_LOG_FILE=~/data/log")

    assert (settings.data_dir, settings.log_file) == ("~/data", "~/data/log")
    assert f"line 2: MUFAKAT_DATA_DIR: `~` is the literal name of a folder in {tmp_path}," in warnings[0]
    assert Home.from_environ({"MUFAKAT_HOME": "~/data"}).root == tmp_path / "~" / "data"
    assert load("MUFAKAT_DATA_DIR=~/other")[0].data_dir == f"{tmp_path}/home/other"
