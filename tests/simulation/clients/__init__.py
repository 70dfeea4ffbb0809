"""The simulated clients and their scenarios. They record the histories that the checkers read."""
