"""The parts of `Cache.cached` and `Cache.get_or_set`."""
