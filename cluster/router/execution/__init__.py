"""Runs a request that needs several nodes.

- :mod:`.scheduler`: the rules that group requests into batches, without I/O.
- :mod:`.coordination`: feeds the scheduler (:mod:`.pipeline`, :mod:`.job`), and starts its batches.
- :mod:`.batch`: executes a batch's plans atomically, and retries until an attempt has an outcome.
- :mod:`.interleaving`: lets the plans of a batch share their round trips.
- :mod:`.contention`: takes turns with other routers that need the same locks.
- :mod:`.masters`: the connections to the masters that transactions use.
- :mod:`.outcomes`: lets the shards forget committed transactions.
- :mod:`.key_patterns`: finds the keys that need transactions most often.
- :mod:`.collector`: collects the replies to a request that was sent unchanged to several nodes.

An optimization stays only if it gains a real application a fifth. If its assumption turns out
wrong, the attempt is repeated without it (`shortcuts.py`).

Batches
=======

Requests that arrive together share one transaction, in which they take effect in order. The rules
are at the top of `cluster/router/execution/scheduler.py`. No batch waits for requests that have yet
to arrive. A request waits in the router only if it needs a running batch's locks, or while others
of its kind keep the shards busy. So batches grow with the load. Once 8 kB of writes wait, they
start a second batch, so that the shards work while the first one waits for their disks.

Reads form one kind. Writes share a batch only if they need the same shards or all write the same
key, because a shard that dies during the commit leaves the whole batch in doubt. The more shards
there are, the smaller such batches become.

The scripts of a batch are interleaved, so that they share round trips. The router checks each step
against the serial order, as in timestamp ordering. A script that keeps breaking that order is not
interleaved for a while.

If anything but a brief conflict fails a batch, its requests start again separately. Transactions
with WATCH always run alone.

Pipelines
=========

A request may follow its client's previous one on the same connection, and otherwise waits for that
one's reply (`cluster/router/upstream/sequence.py`). A pipeline that changes shards more than once
joins a batch instead, whose requests become visible at one instant.

Speculation
===========

Most of a script's calls get the same reply in every run, or one that the script ignores. So the
router continues with each call site's last reply, and sends the commands later, together
(`planning/speculation.py`). BullMQ's script for a finished job makes 23 calls, and waits for one or
two.

If a real reply differs, the script is replayed with the real replies and the same random seed. It
must make exactly the calls that were executed, or the attempt is aborted. **The run that counts has
seen only real replies.**

Predictions are kept per user. Functions do not speculate, because a replay would change their
library's variables twice. Nor do scripts while a client uses MONITOR, or once their calls and
replies take 256 MB or half of their memory limit.
"""
