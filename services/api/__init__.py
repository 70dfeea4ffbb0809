"""The building blocks of operations: calls, answers and errors. This package does not depend on HTTP."""
