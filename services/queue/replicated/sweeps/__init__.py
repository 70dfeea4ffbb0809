"""Sweeps: commands such as a purge, which process a whole queue in several log entries."""
