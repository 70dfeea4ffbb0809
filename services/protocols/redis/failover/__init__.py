"""Tells clients which nodes can serve them."""
