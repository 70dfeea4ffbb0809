"""Runs the programs of `lock run` and `queue run` under a guard process."""
