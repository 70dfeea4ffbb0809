"""Tests of `services/operations/`."""
