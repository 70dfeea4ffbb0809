"""The view of the keys on which commands run, with the changes that are not replicated yet."""
