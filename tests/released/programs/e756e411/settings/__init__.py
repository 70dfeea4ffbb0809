"""Programs that start a node of their own, each with its `.env` file."""
