"""The settings of a node: their declarations, their parsers, and the access tokens."""
