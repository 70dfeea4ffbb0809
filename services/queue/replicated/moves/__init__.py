"""Moves: background transfers of messages from one queue to another."""
