"""The building blocks of operations: calls, responses and errors. This package does not depend on HTTP."""
