"""Restores a consistent cut across the shards after one of them has lost the end of its log.

The master of such a shard coordinates one transaction that locks all shards (:mod:`.coordinator`).
Each shard reads its append-only file (:mod:`.log_files`), finds the incomplete transactions and
what depends on them, and computes the values that their keys would have without them
(:mod:`.shard_rollback`). The commit writes those values like any others, so replicas and archives
need to know nothing of it. `docs/internals/transactions.md` has the reasons.
"""
