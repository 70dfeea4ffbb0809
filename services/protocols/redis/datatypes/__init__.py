"""The data structures and algorithms behind the Redis types."""
