"""Provides a new cluster for each test, because the tests kill nodes."""

from tests.redis_clients.conftest import combined

__all__ = ["combined"]
