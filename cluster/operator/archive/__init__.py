"""`backup --follow` and `restore --to`: point-in-time recovery for Sentrio.

A *backup chain* is the snapshot of one shard and the replication stream that follows it. A *restore
point* is one instant of the whole deployment: for each shard, a chain, an offset in it, and the
shard's slots.

:mod:`.archiver` writes an archive. It copies the chains from the masters (:mod:`.following`), sets
a restore point every second (:mod:`.positions`), and collects both in local files (:mod:`.spool`).
Those files are uploaded in order, as :mod:`.segments`, to a folder or an object store
(:mod:`.store`, :mod:`.s3`, :mod:`.variables`), and read back (:mod:`.readback`). Restore points get
their time from the majority of clocks (:mod:`.clock`).

:mod:`.recovery` reads an archive. It chooses a restore point, replays each chain up to the restore
point's offset (:mod:`.replay`), and so builds an ordinary backup, which `restore` loads like any
other. It rebuilds only the shards that can have the wanted keys (:mod:`.selection`).
:mod:`.history` shows the times that an archive covers, and the changes of a key
(:mod:`.key_changes`). Both read through :mod:`.download`.

Backup chains
=============

The archiver gets a chain by PSYNC, but the master does not count it as a replica, so no write waits
for the store. A slot move appears as writes in one chain and deletions in another.

After a failover, the archiver cuts off what the new master lacks, and continues by a partial
resync. If that is impossible, or would cut off a restore point, the shard gets a new chain. Shards
need no common snapshot, so chains are renewed one at a time.

A master cannot take a snapshot while it imports slots. So the archiver reports to a master without
slots only once it has stored its snapshot, and the tools wait for that report before they move
slots there. The first offer of slots gives the master a new replication ID, so it waits briefly for
the archiver to return before it imports them.

Restore points
==============

The clocks of different hosts cannot order writes. So once a second, the archiver takes a shared
lock on every shard, reads each master's offset and slots, and releases the locks.

A restore point never has             Because
------------------------------------  --------------------------------------------------------------
Half of a transaction                 The lock is granted only while no writing transaction is open

A write without earlier ones          All masters are read while all are locked

A key lost or doubled by a slot move  No slot changes its owner under the lock

A write that a failover rolls back    With synchronous replication, the release waits for the
                                      in-sync replicas

Writes pause for one round trip per shard and two more, up to `--max-pause`. They then run for at
least five times as long before the next pause. If no offset has changed, a read under each master's
lease replaces the pause.

Times are only labels, checked against the median of all clocks. Sequence numbers order the restore
points, and retention counts them, so a wrong clock deletes nothing.

Segments
========

Streams and restore points are uploaded in checksummed *segments*, and read back. The last segment
has all that a restarted archiver needs. A segment's name has its times and the oldest segment that
it depends on, so a listing shows what can be restored or deleted.

Segments also name the deployment, and an archiver leaves the archive of another one untouched. A
cluster is named by its nodes' IDs, and a single server by the group ID that it shares with its
replicas (`node/replication/group.py`). It saves that ID before it serves an archiver.

A restarted archiver reads its chains back. Only a missing object or a wrong checksum counts as
damage. An object that the store does not deliver is asked for again, while the archive grows and
its age is reported as -1.

If uploads fall too far behind, TMPDIR fills up or a chain loses an object, the archiver backs off
and starts again.
"""

from typing import Final

S3_SCHEME: Final = "s3://"
DEFAULT_RETENTION: Final = "7d"
RETENTION_VARIABLE: Final = "SENTRIO_ARCHIVE_RETENTION"
DEFAULT_FOLLOW_PAUSE_SECONDS: Final = 1.0
DEFAULT_FOLLOW_TIMEOUT_SECONDS: Final = 2.0
"""The default timeout of `backup --follow`. It is short because the archive has a gap for as long
as the archiver waits for a hung master.
"""
