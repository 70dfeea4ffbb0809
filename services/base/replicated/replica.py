"""Defines the type of a service's replica. `Replica[LockMachine]` is a replica of the lock group, and a plain
`Replica` is one of any group."""

from mufakat_server.raft.capabilities import FullReplica
from mufakat_server.raft.replica import RaftReplica

from .machine import MachineT, ReplicatedMachine

Replica = RaftReplica[ReplicatedMachine[MachineT]]
#: A replica of any group, for the code that manages the whole node.
HostedReplica = FullReplica[ReplicatedMachine]
