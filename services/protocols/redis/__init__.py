"""Implements the Redis protocol on top of the cache service."""
