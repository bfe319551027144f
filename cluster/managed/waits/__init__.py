"""The clients that are blocked in routers, and wait for keys of this node.

- :mod:`.transactions`: serves clients at the commit of the transaction that brings their data.
- :mod:`.forecast`, :mod:`.pushes`: which clients those will be, and what may follow their pops.
- :mod:`.departures`: keeps elements from clients that have left.
- :mod:`.queues`: decides whose turn it is.
- :mod:`.execution`: executes a client's command, and delivers the reply.
- :mod:`.waiter`: the state of a client, and of its router's connection.
- :mod:`.messages`: what the node pushes to the router.

Keys on one shard
=================

The router *delegates* the command: it sends it to the node, with the client's identity. All waits
of a router process share one connection to each node.

The reply is a completion record, and is logged atomically with the pop. If the connection breaks,
the router fetches the records, and registers again only the waits that have none. XREAD changes
nothing, so its reply is not logged.

When a slot has a new master, the router registers the slot's waits there before it sends that
master any other request.

**Only the node can end a delegated wait.** For a timeout, CLIENT UNBLOCK or a drain, the router
sends `CLUSTER AWAIT_CANCEL`, and gets either the reply or the wait back. The same command is the
router's heartbeat. After two seconds without one, the node pops nothing more for that router.

The router's rules for all this are at the top of `wait_machine.py`.

A client that leaves
====================

A cancellation and a push travel on different connections, so the push could arrive first, and its
element would be popped for nobody. The router therefore announces a departure with
`CLUSTER AWAIT_ABANDON`, after which the node skips the wait.

A later push comes from  Why it cannot overtake the departure
-----------------------  ---------------------------------------------------------------------------
The same router process  Until the node has ended the wait, each connection sends the announcement
                         ahead of its next request

Anywhere else            The node reads the connections of waits first, and finds an announcement
                         even behind a postponed request. The announcement must have arrived, as a
                         client's FIN must at Redis

The router follows the wait to its end, through a failover if necessary. If the node had already
popped, the router asks it to undo that, with `CLUSTER AWAIT_RETURN`.

At the commit
=============

A transaction across shards serves blocked clients when it commits, as of the transaction's time,
and before any other request. Until then it has no hold on them: they can time out, leave, or get an
element of another queue. The rules are at the top of `waits/transactions.py`.

A batch runs many requests as one transaction. Splitting it at every push would limit a queue with
idle workers to one job per commit. So while the steps run, the node works out which clients each
request would serve, and marks the *boundaries* between such requests. The commit applies the
requests one by one, and serves whichever clients are there at each boundary.

After a request that has an element for a client   The node
-------------------------------------------------  -------------------------------------------------
Another request pushes to that key                 Keeps the batch. The count that it returns leaves
                                                   out the elements that are due to be popped

Another request uses that key in any other way,    Refuses the batch, whose requests then start
or uses the destination of the client's BLMOVE     again separately

The client has further keys, which are not locked  Has the router acknowledge the transaction only
                                                   after the commit

A push whose keyspace events have a subscriber counts as another use. XREAD takes nothing, so any
request may follow it, unless the client caches the reply.

If the master fails after the prepare, its successor has no waits yet, and the key may expire as
soon as it is committed. So the prepared part lists the waits' IDs. The successor lets these waits
register in spite of the locks, and commits once each has returned or been cancelled. It waits for a
dead router for two seconds, and pops nothing for it.

Waking the router
=================

If a command's keys span shards, the node only *wakes* the router, which then executes the command
like any other request. Meanwhile, the node reserves the client's share of the data for up to 250
ms, so that later clients do not overtake it.

A delegated command takes the same way whenever the node cannot run it at once: BLMOVE's destination
is locked, the slot is moving, writes are paused or refused, the read is slow, or the router is
silent. A write therefore never waits for a blocked client.
"""
