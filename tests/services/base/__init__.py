"""Tests of `services/base/`."""
