"""A node's part in the catalog, which replaces gossip's decisions under synchronous replication.

The sentinels' catalog (:mod:`sentrio.node.replication.sync.catalog`) decides which nodes are
members, which have failed, and which shard owns each slot. The bus only announces that there is a
new epoch, and which node a shard's record has promoted.

- :mod:`.client` finds or founds the cluster's catalog, and decides when to poll and to propose.
- :mod:`.view` makes this node's view of the cluster follow the catalog.
- :mod:`.links` decides which links a node of a large cluster opens.
- :mod:`.planner` decides which changes of the topology this node proposes.
- :mod:`.definitions` has the users, settings, functions and indexes, and the proposals for them.

Redis's rules still apply to the nodes and slots that the catalog does not list: those of Redis,
Valkey or asynchronous replication, and all of them while a cluster is being formed.
"""
