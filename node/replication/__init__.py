"""Replication: a master's command log, streamed to replicas (PSYNC of Redis, replication.c).

The protocol's logic is in state machines that do no I/O: they receive input and the time, and
return what to send and do.

A server's data is a prefix of a *history*. The replication ID names the history, and the offset is
the length of the prefix. A replica resumes from its master's backlog or files if they reach back
far enough, and loads a snapshot otherwise. `master_side.py` and `link.py` are the two ends.

One log
=======

Catching up from the log rests on one rule: **apart from comments, the incremental files are the
replication stream, byte for byte.** The writer checks each batch against the backlog, and never
offers the stream from before a difference.

Every 4 MB and at each new replication ID, a checkpoint records the earlier IDs and their last
offsets. Two such lists give the offset at which two logs diverge, as leader epochs do in Kafka
(`divergence.py`). The replica truncates its log there, and is fed from disk until the backlog has
the rest (`disk_feed.py`).

The log is retained by size, not per replica. Any node may be the master when an absent one returns,
and a size needs no state that must survive failovers.

One way to resync
=================

`link_machine.py` decides when a replica connects, and what happens to its data. It does no I/O, and
`test_link_machine.py` has its transcripts. `link.py` drives it, and every connection begins with
the one handshake in `handshake.py`.

The link returns to `idle` when the work of any state ends or fails, and the next handshake finds
what is left to do.

A restarted member of a shard asks for its master's verdict while it is still loading, so that it
loads only one dataset. It changes its files only if the master's record is at least as new as its
own, and no longer lists it. If the copy or the truncation fails, it loads the files as they are.

Role changes
============

- **A promoted replica** starts a new history that continues the old one, so the others need no full
  resync.
- **A restarted master** also takes a new ID, since it may have less data than a replica. That
  replica refuses to resync (`safeguard.py`), and the master withholds its own data (`restart.py`).
  With `always`, an asynchronous replica is sent only changes that are on its master's disk, also in
  a resync, so that a power cut does not put it ahead (`feed.py`).
- **FAILOVER, CLUSTER FAILOVER and SHUTDOWN** pause writes until the replicas have caught up.

When a full copy is needed
==========================

A full copy needs disk space for both datasets. The replica logs the reason for it:

- The master's log is too short or damaged. Without a log, `repl-backlog-size` is the limit.
- An asynchronous master has had no replica for `repl-backlog-ttl`.
- A script has used `redis.set_repl`, or the shard has had more than 15 masters since.
- The replica's files are damaged, come from another product, or have already been rewritten with
  writes that it must now truncate.
- The replica has restarted after accepting writes or skipping unsupported data.
"""
