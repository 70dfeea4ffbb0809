"""Decides, without I/O, when a node creates a group, joins one, or trusts a peer. See DESIGN.md."""
