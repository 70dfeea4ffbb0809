"""Tests of `mufakat_cli`."""
