"""The `mufakat queue` commands."""
