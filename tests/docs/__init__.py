"""Tests of the manual that need no cluster."""
