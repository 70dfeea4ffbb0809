"""The writes and reads that wait for a replica."""
