"""Scripts that use the `mufakat` commands for data."""
