"""Point-in-time snapshots, which the server takes in slices while it serves clients.

At the *cut*, every key counts as unsaved. A walk over the key tables then saves them, and a key
that is about to change is saved first.

| module | job |
| --- | --- |
| :mod:`.file`, :mod:`.spool` | write the output to a file; keep it on disk for a slow receiver |
| :mod:`.scheduler`, :mod:`.job` | run one snapshot at a time, in slices, within its memory |
| :mod:`.snapshot` | keeps the data of the cut until they are encoded |
| :mod:`.walks`, :mod:`.large_value` | find the unsaved keys; encode one value in many steps |
| :mod:`.encoders`, :mod:`.key_writer` | the formats: RDB, and commands |

The server takes a snapshot in its own process, in slices of 0.7 ms. While clients keep it busy, it
leaves them 1 ms between slices. One mechanism (`node/snapshot/`) serves BGSAVE, rewrites of the
log, full syncs, backups, the archive and slot moves. A fork would need a reserve as large as the
data, because the kernel copies each page that a client changes.

Save a key before its first change
==================================

Each key has a one-bit mark, in a spare bit of its header. The bit is relative to an epoch of the
key table, so the cut marks all keys by flipping that epoch. A walk over the table then encodes the
marked keys, and clears their marks. New keys have none.

Before a key changes, the keyspace calls the snapshot, which encodes the key at once if it is still
marked. This is the hook that also serves the undo log, so no command and no module knows of
snapshots. After each change, the snapshot checks that it was called. If it was not, the snapshot
fails rather than hold a wrong value.

At the cut, or during the walk   What happens
-------------------------------  -------------------------------------------------------------------
A transaction has changed        Its writes are undone at the cut, and applied again afterwards
locked keys

Functions, logged states,        They are taken at the cut. A search index keeps references to its
modules' caches                  parts, and copies its lists of keys and words and its graphs' links

SWAPDB, FLUSHALL                 The snapshot follows the tables, not their numbers. It saves and
                                 frees a flushed table first. That counts towards its budget as far
                                 as new keys have taken its place

The table shrinks                Keys may move behind the walk, which starts over until no key is
                                 marked

Defragmentation                  It waits, since it would move the parts of a half-written value

A second snapshot is wanted      It waits, because a key has one mark. SAVE needs no marks, and can
                                 run beside a rewrite

The snapshot is cancelled        A sweep clears the remaining marks before the next one begins

A slot move must not cost more than its slots. So it flips no epoch, and walks the lists of those
slots. There a mark means that a key is saved or new.

Large values
============

A value of more than 16 kB is encoded in many steps. It is contiguous in an RDB file, so the small
keys that are saved meanwhile wait in memory for its end.

A write to such a value does not wait until it is saved, since that write may be in a replica's
stream or on a router's shared connection. The snapshot copies the value instead, which stalls the
node briefly. If the value is half written, the copy is encoded from its start, and the bytes that
are already written are skipped and compared. A value that is only deleted or replaced, or gets
another TTL, needs no copy. Any other write takes one, even if it then changes nothing.

A module's `save` runs in one step, unless it is a generator and the type has a `copy`. In a slot
move or a base of commands, so does its `rewrite`.

Memory
======

The walk advances only as fast as its output is read. What can pile up is the old contents of the
keys that clients write.

- **For a slow receiver,** more than 4 MB go to a spool file without a name. The spool leaves as
  much disk space free as the uncompressed data take in memory, plus 256 MB. If others use half of
  that space, the receiver is dropped and the spool is freed.
- **If no disk takes them,** writes pause once they exceed 8% of the data, or 16 MB if that is more.
  The largest copied value does not count, but further ones do. A pause begins between requests, so
  one script or transaction can exceed the budget by all that it overwrites. Reads go on, and on a
  replica the master's stream pauses. `INFO clients` then shows `paused_reason:snapshot_memory`, and
  `total_snapshot_paused_time` adds up the milliseconds.
- **If writes have paused and nothing has been taken for five seconds,** the snapshot fails. The
  socket's buffer hides slow progress, so a receiver then needs about 1 MB per second. Without a
  pause, a receiver has `repl-timeout`.

INFO's `current_cow_size` and the fields like it show this memory. It does not count towards
`maxmemory`, because evicting a key that is not saved yet would only add to it.

How it is tested
================

In the simulation, each snapshot takes many steps, and is compared with a dump of its cut
(`tests/simulation/snapshots.py`). `tests/unit/node/snapshot/` does the same with generated commands
of every family.
"""
