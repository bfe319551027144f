"""`sentrio migrate`: copies a running deployment into another one, follows it, and cuts over.

:mod:`.migrating` has the steps. :mod:`.source` finds the source's masters and reads their keys.
Each master has a *feed* (:mod:`.feeds`) that spools its changes to disk: the replication stream, or
keyspace notifications where PSYNC is forbidden. :mod:`.mirror` loads the snapshots with the loader
of `restore`, and then applies the feeds.

The target is no replica. It has other shards, expires keys by its own clock, and may fail over.
So a command is *replayed* there only if it has one key, and is never sent twice (:mod:`.changes`).
A move between two lists is replayed as a pop, and a push of the element that the pop has returned.
Whenever replaying is impossible or its outcome is uncertain, the key becomes *stale*, and is
*fetched*: read from the source by DUMP, and written whole, which is safe to repeat. A fetch also
returns the source's offset, up to which the key's commands are then skipped.

What affects more than some keys, such as FLUSHALL, a slot move in the source or a lost backlog,
makes the migration copy everything again. :mod:`.target` first removes the keys in the
:mod:`.ledger`, which lists those that the migration has written.

:mod:`.comparison` verifies the result, and :mod:`.pause` stops the source's writes for the cutover.
"""
