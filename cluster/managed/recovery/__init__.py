"""Restores a consistent cut across the shards after one of them has lost the end of its log.

The lost range of the log is a *gap*. The master of such a shard coordinates one transaction that
locks all shards (:mod:`.coordinator`). Each shard reads its append-only file (:mod:`.log_files`)
and finds the *void* writes: the incomplete transactions, and the writes that depend on them. It
then computes the values that their keys would have without those writes (:mod:`.shard_rollback`).
The commit writes these values as ordinary commands, so replicas and archives need no special
handling. `docs/internals/transactions.md` explains the design.
"""
