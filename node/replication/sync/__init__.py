"""Synchronous replication: a master replies once every in-sync replica has the write.

`docs/internals/sync-replication.md` specifies the protocol, and :mod:`.protocol` implements it as a
state machine without I/O. The other modules connect the state machine with a server:

- :mod:`.component`: drives the state machine, and takes part in role changes
- :mod:`.replies`: holds replies until they are confirmed
- :mod:`.availability`: decides which requests run while the node cannot confirm them
- :mod:`.refusals`: the errors for the requests that may not run
- :mod:`.master_side`, :mod:`.replica_side`: the protocol's two ends of a replication link
- :mod:`.introduction`, :mod:`.frames`: the messages between a master and a replica
- :mod:`.handover`: how a master that shuts down or has a faulty disk gives up its role
- :mod:`.stalls`: how a master shows the sentinels that it is busy, not dead
- :mod:`.sentinels`: the connections to the sentinels
- :mod:`.state_file`: the state that the node keeps across a restart
- :mod:`.info`: the fields of INFO
"""
