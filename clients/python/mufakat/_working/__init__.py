"""Registers workers and runs their jobs: their start, their time limit, their shutdown, and a blocked event loop."""
