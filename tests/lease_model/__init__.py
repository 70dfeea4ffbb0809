"""Checks a model of the cache's read leases with Spin. See README.md."""
