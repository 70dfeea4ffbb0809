"""The limits of a cache request follow the settings."""

import pytest
from msgspec.structs import astuple

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache.request_limits import limits_of


def limits_with(**settings):
    return limits_of(NodeContext(load_settings({}, settings), Metrics(), "boot", {}))


def test_the_default_limits():
    assert (16 << 10, 32 << 20, 1_000_000, 256 << 20, 60_000, 20_000) == astuple(limits_with())[:6]


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, "16384 (raise MUFAKAT_CACHE_KEY_BYTES_MAX)"),
        ({"name_bytes_max": 100, "cache_key_bytes_max": 500}, "500 (raise MUFAKAT_CACHE_KEY_BYTES_MAX)"),
        (
            {"name_bytes_max": 256},
            "256 (raise MUFAKAT_CACHE_KEY_BYTES_MAX, or MUFAKAT_NAME_BYTES_MAX if only that is set)",
        ),
    ],
)
def test_an_error_names_the_setting_that_applies(settings, expected):
    limits = limits_with(**settings)

    assert f"too long; the limit is {expected}" == limits.exceeded("key_bytes", "too long")


def test_the_general_limits_bound_neither_an_element_nor_what_a_script_returns():
    limits = limits_with(value_bytes_max=1_000, body_bytes_max=5_000)

    assert (1_000, 5_000) == (limits.value_bytes, limits.command_bytes)
    assert (5_000, 32 << 20) == (limits.element_bytes, limits.data_bytes)
