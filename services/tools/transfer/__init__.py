"""Moves data from Redis into a cluster (`mufakat import`), and from a cluster into an RDB file (`mufakat export`)."""
