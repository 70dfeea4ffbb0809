"""Finds sick nodes by comparing each node with its peers. DESIGN.md explains the model."""
