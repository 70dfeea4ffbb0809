"""Tests how the cluster commands use the token file."""

import pytest

from mufakat_server.services.tools.launcher.access import access
from mufakat_server.services.tools.launcher.backends.containers import _mounted_tokens
from mufakat_server.services.tools.launcher.errors import UsageError
from mufakat_server.services.tools.launcher.home import new_cluster
from mufakat_server.services.tools.launcher.settings import changed

FILE = "MUFAKAT_AUTH_TOKENS_FILE"


def test_commands_use_the_first_admin_token_without_a_prefix(tmp_path):
    (tmp_path / "tokens").write_text("admin prefix=a: token=of-one-team\nadmin:first-admin\nadmin:second-admin\n")

    assert access({FILE: str(tmp_path / "tokens")}).token == "first-admin"


def test_commands_need_no_valid_file_if_the_setting_has_an_admin_token(tmp_path):
    settings = {FILE: str(tmp_path / "missing")}

    assert access(settings | {"MUFAKAT_AUTH_TOKENS": "admin:in-the-setting"}).token == "in-the-setting"
    with pytest.raises(UsageError, match="is missing"):
        access(settings)


def test_cluster_needs_an_admin_token_in_the_setting_or_in_the_file(tmp_path):
    path = tmp_path / "tokens"
    path.write_text("client:in-the-file\n")

    with pytest.raises(UsageError, match="has no admin token"):
        changed(new_cluster(), {FILE: str(path)})
    path.write_text("admin:in-the-file\n")
    assert FILE in changed(new_cluster(), {FILE: str(path), "MUFAKAT_AUTH_TOKENS": "client:in-the-setting"}).settings


def test_containers_get_the_folder_of_the_file():
    assert _mounted_tokens({FILE: "/srv/access/list"}) == {"MUFAKAT_TOKEN_MOUNT": "/srv/access", FILE: "/tokens/list"}
    assert _mounted_tokens({}) == {}
