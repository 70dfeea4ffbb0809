"""Tests the library inside the servers and pools that run Python programs."""
