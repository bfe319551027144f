"""The catalog: what the sentinels' quorum has decided about a cluster as a whole.

The catalog is a table of text keys and values (:mod:`.contents`). It lists the cluster's nodes,
which of them have failed, and each shard's slots (:mod:`.topology`). It also has the settings and
users that all nodes share (:mod:`.definitions`, :mod:`.users`). Every change increments the
catalog's *epoch*. The sentinels store the catalog (:mod:`.acceptor`), and each node has a copy
(:mod:`.follower`).

Nodes change the catalog by the same protocol as a shard's record: each epoch is one instance of
Paxos, in which a node proposes and a majority of the sentinels accepts. A proposal is based on one
epoch and can only become the next epoch. So a node that has checked a condition in its copy knows
that the condition still holds when its change takes effect.

Nothing here does I/O. `docs/internals/catalog.md` describes the design, which is modelled on the
metadata log of Kafka's controller quorum (KIP-500).
"""
