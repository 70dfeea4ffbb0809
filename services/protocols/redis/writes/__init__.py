"""Runs the writes of Redis clients at the leader, in one order.

the client's node (origin)                      the leader
forwarder ───────── link ─────────> receiver ─> writer ─> batch ─> one `ConditionalWrite`
    ^                                             └─> long_write ─> a large commit
    └────────── the log entry has the effects and the replies ──────────┘
"""
