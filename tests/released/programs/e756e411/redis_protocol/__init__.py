"""Programs that use the Redis protocol."""
