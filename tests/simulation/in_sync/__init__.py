"""The world ``sync``: the state machines of synchronous replication, in models of their servers.

``SyncMachine``, ``InSyncSet``, ``CommitPoint``, ``Proposer`` and ``Acceptor`` are the real ones.
All else is as small as it can be, so that a failover takes a few milliseconds.

- :mod:`.transport`: messages, connections and partitions;
- :mod:`.storage`: a node's data, and what remains of them on its disk;
- :mod:`.server`: a node's process, which drives the machine as ``SyncReplication`` does;
- :mod:`.link`: a replica's connection to its master;
- :mod:`.voter`: a sentinel;
- :mod:`.checker`: the invariants;
- :mod:`.shard`: all of these together, without faults. Unit tests use it, too;
- :mod:`.world`: clients, a failure detector, an operator, and random faults.
"""
