"""Raft consensus. Independent of locks, queues and caches: imports only its own modules and `common`."""
