"""A server's disk: the only code that waits for files, and it does so in threads.

- :mod:`.disk` owns the folder and the threads. Start there.
- :mod:`.queue` runs file operations in order, :mod:`.saver` keeps a small file up to date, and
  :mod:`.syncer` syncs the append-only file. Each has its own thread, so none waits for another.
- :mod:`.files` and :mod:`.replacement` make the system calls. They block.

No event loop waits for a file. Each server has one `Disk` (`node/disk/`), which holds its folder
open and runs file operations in threads. Whatever depends on an operation waits for it, and nothing
else does.

Work                              Runs in                        What waits for it
--------------------------------  -----------------------------  -----------------------------------
Syncs of the append-only file     A thread of their own          Replies and acknowledgements
                                  (`syncer.py`)

The manifest, and the log's       The queue of the log's folder  The next phase of a rewrite
other files

A member's state, `nodes.conf`,   One `Saver` each (`saver.py`)  Votes, bus packets, a new master's
a sentinel's file and other                                      first reply, a replica's first
small files                                                      acknowledgement

The file or spool of a snapshot   A queue of its own             The snapshot's next slice

A received snapshot, large        The queue for bulk work        The full sync
reads, unlinks

Log lines                         A thread with 4 MB of buffer   The caller, for 20 ms at most, and
                                  (`log_writer.py`)              only if no line is queued

Procedures
==========

Work of several steps is a *procedure*: a generator that runs on the event loop, and yields each
blocking call to a thread (`queue.py`). It reads from top to bottom, and may use the server's state
between its steps. A queue runs one procedure at a time, so the log's folder needs no lock. Unlike a
trio task, a procedure can be finished synchronously, which SHUTDOWN needs.

A `Saver` numbers the changes of one file, and writes the latest. It retries a failed write every
second.

Where the event loop does wait
==============================

- **While the server starts or shuts down,** and so serves no data.
- **In commands that ask for a file:** SAVE, FLUSHALL with save points, CONFIG REWRITE, ACL SAVE and
  LOAD, CLUSTER SAVECONFIG, DEBUG RELOAD and LOADAOF, a change of the secret, and a CONFIG SET that
  changes durability, `dir` or the TLS files. Such code runs in `disk.blocking()`.
- **For an append to the log,** with its reservation of space (`append_file.py`). That only copies
  to the page cache, and is postponed while a sync runs. Passing it to a thread and back would take
  several times as long.

The simulated disk fails a test if an event loop uses it at any other time. An import contract
limits who may import the blocking calls, and `test_file_calls.py` finds those that need no import.

The way of a write
==================

With the default settings, in a shard:

1. The handler calls `db.changed`, and the command log appends the change to `AofWriter.buffer` and
   to the replicas' feed.
2. At the end of the batch, `ReplyQueue.confirm` holds the reply, and calls
   `AofWriter.request_sync`.
3. Unless a sync is running, `flush` seals the buffer with a checksum, and appends it to the file.
4. `_begin_sync` hands the file to the sync thread, and the feed sends the same changes to the
   replicas.
5. The thread calls `fdatasync`, checks that the file still has a name, and records the synced
   length.
6. Its result arrives through a pipe, and `_end_sync` advances `durable`.
7. `ReplyQueue._note_disk` passes that offset to the commit point. Each replica does steps 3 to 6,
   and then acknowledges.
8. When the commit point covers the offset on all members, `ReplyQueue.release` sends the reply.
"""
