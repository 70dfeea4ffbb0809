"""Compatibility with the old release `fc3f489`, which wrote version 0 of the log.

Its state machines only replay stored data. They are subclasses of the current ones, and override the rules that have
changed. Three things keep a change of the current code from changing version 0 unnoticed:

- The code in this package defines its own limits and defaults, even if the current rules have the same values.
- The upgrade moves only the attributes that a `Conversion` names.
- `tests/services/compat` checks each override, each attribute and each inherited limit. Like `tests/released/data`,
  it also compares the effect of logs with the effect that they have in `fc3f489`.
"""
