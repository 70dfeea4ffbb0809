"""Listening ports: HTTP connections, TLS and request bodies."""
