"""Cache state that is local to one node and not replicated: cached lines, callers that wait for fills, watchers."""
