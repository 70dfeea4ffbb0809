"""The state that the locks, queues and caches of one client share."""
