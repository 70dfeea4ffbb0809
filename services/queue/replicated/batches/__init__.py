"""Batches: final messages that wait for a set of jobs. `DESIGN.md` explains them, and the status of a job."""
