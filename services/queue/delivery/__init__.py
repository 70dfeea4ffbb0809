"""Decides which message is delivered next, and when. `DESIGN.md` follows one dequeue through the modules.

Other code uses `dispatcher`, `dequeuing`, `group_views`, `moving`, `queue_sets`, `records` and `views`. The rest is
private.
"""
