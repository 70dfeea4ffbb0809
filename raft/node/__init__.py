"""One replica: `node` creates its parts and runs them on the event loop, and `driver` defines a turn."""
