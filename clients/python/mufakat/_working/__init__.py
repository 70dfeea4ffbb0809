"""Runs the jobs of workers: their start, their shutdown, and a blocked event loop."""
