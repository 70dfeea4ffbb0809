"""Serves the operations over HTTP: routes, access control and listeners."""
