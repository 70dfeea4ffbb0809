"""Reads the commands of one connection and answers them."""
