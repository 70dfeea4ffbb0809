"""Tests that `mufakat serve --check` finds what would stop a node, and starts none."""

import sys

import pytest
from click.testing import CliRunner

from mufakat_server.services.cli.main import main


@pytest.mark.parametrize(
    ("settings", "code", "text"),
    [
        ({}, 0, "The settings are valid."),
        ({"MUFAKAT_BOOTSTRAP": "always"}, 2, "MUFAKAT_BOOTSTRAP"),
        ({"MUFAKAT_TLS_CERT": "/missing/a.pem", "MUFAKAT_TLS_KEY": "/missing/a.key"}, 2, "/missing/a."),
        ({"MUFAKAT_AUTH_TOKENS_FILE": "/missing/tokens"}, 2, "/missing/tokens"),
        ({"MUFAKAT_MEMORY_LIMIT_BYTES": "2048"}, 2, "MUFAKAT_MEMORY_LIMIT_BYTES: the unit is bytes"),
        ({"MUFAKAT_MEMORY_LIMIT_BYTES": str(80 << 20)}, 0, "The settings are valid."),
        ({"MUFAKAT_AUDIT_FILE": "$LOGS/audit"}, 0, "MUFAKAT_AUDIT_FILE: quotes and placeholders"),
    ],
)
def test_check(tmp_path, settings, code, text):
    environ = {"MUFAKAT_DATA_DIR": str(tmp_path / "data"), **settings}

    result = CliRunner().invoke(main, ["serve", "--check"], env=environ)

    assert (result.exit_code, text in result.output, [*tmp_path.iterdir()]) == (code, True, [])


@pytest.mark.parametrize(
    ("flags", "code"),
    [(["--check"], 2), ([], 2), (["--check", "--groups", "lock"], 0)],
    ids=["check", "serve", "lock"],
)
def test_cache_policy_without_its_package_stops_only_a_cache_node(tmp_path, monkeypatch, flags, code):
    monkeypatch.setitem(sys.modules, "theine_core", None)
    environ = {"MUFAKAT_DATA_DIR": str(tmp_path / "data"), "MUFAKAT_CACHE_POLICY": "w-tinylfu"}

    result = CliRunner().invoke(main, ["serve", *flags], env=environ)

    assert (result.exit_code, "needs theine-core" in result.output, [*tmp_path.iterdir()]) == (code, code != 0, [])
