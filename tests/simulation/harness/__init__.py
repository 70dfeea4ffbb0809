"""The runs of whole nodes: their plans, faults and phases, and the campaigns of many seeds."""
