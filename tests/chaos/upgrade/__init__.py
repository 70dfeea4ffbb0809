"""A rolling restart that must not affect any kind of client program. See `__main__.py`."""
