"""`sentrio migrate`: copies a running deployment into another one, follows it, and cuts over.

:mod:`.migrating` has the steps. :mod:`.source` finds the source's masters and reads their keys.
Each master has a *feed* (:mod:`.feeds`) that spools its changes to disk: the replication stream, or
keyspace notifications where PSYNC is forbidden. :mod:`.mirror` loads the snapshots with the loader
of `restore`, and then applies the feeds.

Without snapshots, :mod:`.definitions` asks the source for its search indexes, and
:mod:`.module_keys` finds the keys that cannot be carried over.

The target is not a replica of the source. It is sharded differently, expires keys by its own clock,
and may fail over. So a command is *replayed* there only if it has one key, and is never sent twice
(:mod:`.changes`). A move between two lists is replayed as a pop, and a push of the element that the
pop has returned. Whenever replaying is impossible or its outcome is uncertain, the key becomes
*stale*, and is *fetched*: read from the source by DUMP, and written whole, which is safe to repeat.
A fetch also returns the source's replication offset. The key's commands up to that offset are then
skipped.

The :mod:`.ledger` lists the keys that the migration has written, so a flush deletes those and no
others. After a slot move in the source or a lost backlog, :mod:`.target` removes them all, and the
migration copies everything again. :mod:`.silent_changes` finds what notifications leave out.

:mod:`.comparison` verifies the result. :mod:`.pause` stops the source's writes during the cutover,
and :mod:`.fence` keeps them stopped afterwards.
"""
