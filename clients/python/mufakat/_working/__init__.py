"""Runs the jobs of workers: the calls of their functions, their shutdown, and a blocked event loop."""
