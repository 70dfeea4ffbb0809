"""Defines the error with which a callback for metrics reports that it has no value."""


class NoSample(Exception):
    """A callback cannot measure its value now. A scrape omits the value, and the history shows a gap."""
