"""Drives a cluster with default policies into each limit, and checks that it has lost nothing."""
