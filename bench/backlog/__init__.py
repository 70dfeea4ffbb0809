"""Checks the targets for a queue backlog and for a large cache on real local nodes (`make bench-backlog`)."""
