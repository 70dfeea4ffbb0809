"""Decides which message is delivered next, and when. `DESIGN.md` follows one dequeue through the modules.

Other code uses `dispatcher`, `group_views`, `moving`, `records` and `views`. The rest is private.
"""
