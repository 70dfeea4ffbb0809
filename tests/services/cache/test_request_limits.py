"""The limits of a cache request follow the settings and the log version."""

from types import SimpleNamespace

import pytest
from msgspec.structs import astuple

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache.request_limits import limits_of


def context_with(version, **settings):
    node = SimpleNamespace(machine=SimpleNamespace(version=version))
    return NodeContext(load_settings({}, settings), Metrics(), "boot", {"cache": node})


def test_the_limits_rise_with_the_log_version():
    context = context_with(8)
    before = limits_of(context)

    context.nodes["cache"].machine.version = 9

    assert (256, 1 << 20, 1_000_000, 1_310_720, 1_000, 100) == astuple(before)[:6]
    assert (16 << 10, 32 << 20, 1_000_000, 256 << 20, 60_000, 20_000) == astuple(limits_of(context))[:6]


@pytest.mark.parametrize(
    ("version", "settings", "expected"),
    [
        (9, {}, "16384 (raise MUFAKAT_CACHE_KEY_BYTES_MAX)"),
        (9, {"name_bytes_max": 100, "cache_key_bytes_max": 500}, "500 (raise MUFAKAT_CACHE_KEY_BYTES_MAX)"),
        (
            9,
            {"name_bytes_max": 256},
            "256 (raise MUFAKAT_CACHE_KEY_BYTES_MAX, or MUFAKAT_NAME_BYTES_MAX if only that is set)",
        ),
        (8, {}, "256 (finish the upgrade of all cache nodes, or raise MUFAKAT_NAME_BYTES_MAX)"),
        (8, {"cache_key_bytes_max": 100}, "100 (raise MUFAKAT_CACHE_KEY_BYTES_MAX)"),
    ],
)
def test_an_error_names_the_setting_that_applies(version, settings, expected):
    limits = limits_of(context_with(version, **settings))

    assert f"too long; the limit is {expected}" == limits.exceeded("key_bytes", "too long")
