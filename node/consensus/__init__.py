"""Paxos, with the nodes as proposers and the sentinels as acceptors. No I/O.

It decides the record of each shard (:mod:`sentrio.node.replication.sync.protocol`) and the catalog
of a managed cluster (:mod:`sentrio.catalog`). Each epoch of either is one instance of Paxos.
"""
