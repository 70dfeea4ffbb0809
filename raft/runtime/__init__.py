"""What the parts of a replica share: its condition, its applied state and events, and its timers."""
