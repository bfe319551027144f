"""A node's side of the catalog, which replaces gossip's decisions under synchronous replication.

The sentinels' catalog (:mod:`sentrio.catalog`) decides which nodes belong to
the cluster, which have failed, and which shard owns each slot. The bus only announces that the
catalog has a new epoch, and which node has been promoted in a shard.

- :mod:`.client` finds or creates the cluster's catalog, and decides when to poll and to propose.
- :mod:`.view` applies the catalog to this node's view of the cluster.
- :mod:`.links` decides which links a node of a large cluster opens.
- :mod:`.planner` decides which changes of the topology this node proposes.
- :mod:`.definitions` holds the users, settings, functions and indexes, and the proposals for them.

Redis's rules still apply to the nodes and slots that the catalog does not list. These are nodes
that run Redis or Valkey or use asynchronous replication, and all nodes while a cluster is being
formed.
"""
