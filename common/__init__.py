"""General helpers. This package imports no other package of the project."""
