"""Tests of `services/protocols/`."""
