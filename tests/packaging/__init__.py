"""Tests of the packages and of `release/`."""
