"""Synchronous replication: a master replies once every in-sync replica has the write.

`docs/internals/sync-replication.md` specifies the protocol, and :mod:`.machine` implements it
without I/O. The other modules connect it with a server:

- :mod:`.component`: the machine's driver, and its part in changes of the role
- :mod:`.replies`: replies that wait for their confirmation
- :mod:`.availability`: which requests run while the node cannot confirm them
- :mod:`.refusals`: the errors that clients get meanwhile
- :mod:`.master_side`, :mod:`.replica_side`: its part in the link between a master and a replica
- :mod:`.introduction`, :mod:`.frames`: what these two tell each other
- :mod:`.handover`: how a master with a faulty disk gives up its role
- :mod:`.stalls`: how a master shows the sentinels that it is busy, not dead
- :mod:`.sentinels`: the connections to the sentinels
- :mod:`.state_file`: what the node remembers across a restart
- :mod:`.info`: the fields of INFO
"""
