"""A random operator that runs real `mufakat` commands while clients write. See `__main__.py`."""
