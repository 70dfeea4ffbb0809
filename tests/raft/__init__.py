"""Tests of `raft/`."""
