"""Transactions over several slots: two-phase locking and parallel commits, without I/O.

A router is the :mod:`.coordinator`, and the master of each shard a :mod:`.participant` with a table
of :mod:`.locks`. They exchange :mod:`.messages`. `cluster/transactions/` describes the
protocol.
"""
