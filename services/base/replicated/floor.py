"""Defines the *floor*: the lowest log version at which a group serves (`raft.group.versions`).

All code that serves requests or runs chores may assume this version. `apply` and `restore` may not, because stored
logs and snapshots of every release still open.
"""

#: The highest log version of 0.5.0, the oldest release whose nodes can share a cluster with this one.
FLOOR = 22
