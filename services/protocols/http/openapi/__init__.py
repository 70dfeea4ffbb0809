"""Generates the OpenAPI document from the operation table."""
