"""Tests of `services/compat/`."""
