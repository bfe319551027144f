"""Transactions over several slots (`docs/internals/transactions.md`).

:mod:`.protocol` has the coordinator and the participant, without I/O. :mod:`.shard` runs the
participant on a master. Routers run the coordinator (:mod:`sentrio.cluster.router.execution`).
"""
