"""Tests of `services/tools/` that need no cluster. tests/cluster has the others."""
