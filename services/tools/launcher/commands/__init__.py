"""The commands that start, stop, resize and configure a cluster."""
