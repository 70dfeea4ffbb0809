"""Lock state that is local to one node and not replicated, such as the requests that wait at this node."""
