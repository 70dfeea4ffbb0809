"""Defines the type of a service's Raft node. `Replica[LockMachine]` is a replica of the lock group, and a plain
`Replica` is one of any group."""

from mufakat_server.raft.node import RaftNode

from .machine import MachineT, ReplicatedMachine

Replica = RaftNode[ReplicatedMachine[MachineT]]
