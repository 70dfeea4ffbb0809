"""The `mufakat lock` commands."""
