"""Data structures and algorithms that never block the event loop for long."""
