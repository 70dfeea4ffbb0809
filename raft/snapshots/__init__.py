"""Takes, sends and restores the snapshots of a replica. `raft.storage` has their files."""
