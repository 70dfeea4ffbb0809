"""The tables and indexes that the store keeps beside its lines."""
