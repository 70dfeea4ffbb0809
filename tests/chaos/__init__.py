"""Chaos tests on real clusters. They are separate commands (see the Makefile) and are not run by pytest."""
