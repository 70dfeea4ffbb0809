"""The services that run on top of Raft, and the process that hosts them."""
