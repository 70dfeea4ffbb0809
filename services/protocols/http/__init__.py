"""Serves the API over HTTP: routes, access control and listeners."""
