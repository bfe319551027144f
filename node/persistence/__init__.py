"""Persistence: snapshots (RDB), the append-only file, and loading either at start.

One command log feeds the append-only file, the replicas and slot moves. It records effects rather
than requests: SPOP becomes SREM, EXPIRE becomes PEXPIREAT, and an expired key becomes DEL.
Replaying it therefore gives the same data under any clock.

The append-only file
====================

The files have the layout of Redis 7, and those in the manifest form a complete log at all times.

Group commits
=============

One thread syncs the log, one sync at a time (`aof_writer.py`). A reply that needs a sync asks for
it, and all that ask during one sync share the next. So nothing waits for a timer, and the groups
grow as the disk slows down. Changes that no reply asks for are synced once the disk has been idle
for a tick.

`appendfsync`  A batch's changes are         They are synced         Its replies wait for
               written
-------------  ----------------------------  ----------------------  -------------------------------
`always`       When their sync begins        On request              That sync

`everysec`     Before the replies            Each second, and on     Nothing, unless all members
                                             request                 fall two seconds behind
                                                                     (`loss_bound.py`)

`no`           Before the replies            For WAITAOF             Nothing

`durable_replies.py` holds the replies of a standalone node, and the commit point those of a member.
The disk follows one write through all steps.

Rewrites
========

A rewrite (`aof_rewrites.py`) first adds an empty incremental file to the manifest, while changes
still go to the previous one. Between two syncs, the server then switches files and makes the cut of
a snapshot. Nothing is written to the new file until the previous one is synced, so only the last
file with any content can be torn. Writes thus wait for one more sync at most.

Reads of committed keys
=======================

A read must not show a change that a power cut or a failover could take back. So the engine notes
each changed key until its change is *committed* (`node/engine/uncommitted_keys.py`), and a read
waits only if it names such a key. Slots would be too coarse, because one hash tag can put a whole
application into one.

All keys count as uncommitted after a flush, a swap or a load, and beyond 16 MB of noted keys.
Whatever may depend on keys that it does not name waits for all earlier changes: scripts, SORT,
listings, searches, an EXEC that WATCH aborts, and pushed messages. So does a module's command that
is asynchronous or follows a link.

Failures
========

The file has 1 MB reserved beyond its end (`fallocate`), with `always` or synchronous replication. A
change that could not be written would hold up the reads of its keys. So writes get MISCONF once
that reserve cannot be renewed, and it takes the changes that were under way. Meanwhile, expired
keys are only hidden, and messages are not logged.

After a failed write, the file ends with the last complete batch, and writes get MISCONF until a
retry succeeds.

After a failed fsync, Linux marks the pages that it could not write as clean, and does not report
that again. A second fsync would thus succeed and leave a hole. So the writer keeps up to 64 MB of
unsynced bytes, and overwrites them before it retries. If it lacks some, nothing counts as durable
until a rewrite has installed a new base. Writes get MISCONF until then. The same applies to a file
that has been deleted.

With `always`, a failed write or fsync ends a node without synchronous replication, as it ends
Redis. A new process cannot know of the failure, so every start writes the log anew from its
recorded synced length on (`aof_unsynced.py`).

The start
=========

`aof_startup.py` decides which file a node starts from. It goes by evidence, never by file times:
the snapshots that the manifest covers, the markers that the first unlogged write creates
(`markers.py`), the replication positions in the files, a member's state file, and at last the data
themselves (`snapshot_comparison.py`).

Damage
======

Sentrio follows *Protocol-Aware Recovery* (FAST 2018): tell damage from a crash, and let the
replication protocol decide what a damaged copy may do.

Each batch has a length and a CRC-32, and a separate file records the synced length of the log. An
incomplete batch beyond that length is a torn write. Any other mismatch is damage (`damage.py`).

A node first notes damage in its state file, so that no later start takes the rest for a complete
copy. It then writes the verified data as a new log, and sets the old files aside. The in-sync
protocol decides whose data count.

Torn tails
==========

A crash may leave the last batch incomplete. The node truncates such a *torn tail*, unless it has
`aof-load-truncated no`. It also records how much it has synced, so a shorter or missing file counts
as damage. This has limits:

- That record reaches the disk with the kernel's writeback, usually within 30 seconds. If the power
  fails first and the disk loses synced data, the loss looks like a torn tail. An intact member's
  longer log is still preferred.
- Without synchronous replication, a file that ends exactly between two commands of a batch loads
  with a warning, even if synced data are missing. That is where `redis-check-aof` cuts.
- Commands that Redis or Valkey appended have no checksum until the next rewrite.
- After a crash early in a rewrite, an empty file may follow the torn one. Start Sentrio once before
  you give such a log to Redis.

Unsynced tails
==============

After a failed fsync, the kernel may still show data that will never reach the disk. So at each
start, a node writes the part of its log beyond the recorded length again, and syncs it. In a folder
of Redis, or the copy of a running node's folder, that is the whole log since the last rewrite. If
the disk refuses, the node does not start.

When a file cannot be replaced
==============================

Config and state files are replaced by an atomic rename. Where that is impossible, as for a file
that is mounted on its own, they are rewritten in place, which is also crash-safe. If you find a
line `# A write of this file was cut off`, start the server before you edit the file, so that it
restores the old content.

File                       If it cannot be written at all
-------------------------  -------------------------------------------------------------------------
Config file                CONFIG REWRITE fails, and the settings last until the process exits

Sentinel config file       The sentinel monitors and answers, but does not vote or lead a failover

`nodes.conf`               The node serves clients, but tells other nodes nothing that it has not
                           saved

Append-only file,          Writes are refused with MISCONF. These files need a writable directory,
`dump.rdb`                 so never mount them on their own

A server does not start with a read-only sentinel config file, `nodes.conf`, manifest or append-only
directory.
"""
