"""Stops the growth of the data before memory or disk space runs out, and returns free memory (see DESIGN.md)."""
