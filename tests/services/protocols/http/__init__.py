"""Tests of `services/protocols/http/`."""
