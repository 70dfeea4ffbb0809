"""Programs that use the Python library, its adapters and `mufakat.testing`."""
