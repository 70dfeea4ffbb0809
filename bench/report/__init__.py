"""Generates every measured figure of the docs from one result file: `tables` the text, and `charts` the pictures."""
