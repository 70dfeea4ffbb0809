"""The replicated state that all services have in common: command encoding, idempotency keys, limits and versions."""
