"""Defines the type of a service's replica. `Replica[LockMachine]` is a replica of the lock group, and a plain
`Replica` is one of any group."""

from mufakat_server.raft.replica import RaftReplica

from .machine import MachineT, ReplicatedMachine

Replica = RaftReplica[ReplicatedMachine[MachineT]]
