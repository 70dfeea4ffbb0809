"""Decides which message is delivered next, and when.

Other code uses `dispatcher`, `dequeuing`, `moving`, `queue_sets`, `records` and `views`. The rest is private.
"""
