"""A running server: the event loop, which serves all client connections, and the process.

A request is read, executed and answered without a task switch. One trio task runs the event loop
for all client sockets.

The engine consults its *guards* only while a bit is set in the *gate* of the session or the engine,
so unused features cost nothing. *Barriers* do the work that must precede replies, such as writing
the append-only file, once for the whole batch (`node/server/barriers.py`).

In `node/server/`      Job
---------------------  ---------------------------------------------
`event_loop.py`        Polls, and decides what runs when
`acceptor.py`          Accepts clients
`receiver.py`          Reads requests, and passes them to the engine
`sender.py`            Sends replies
`connection_table.py`  Holds the connections, and closes them
`backpressure.py`      Decides which clients are read

Fairness
========

A busy event loop works in turns of two milliseconds, even within a long pipeline. The next turn
starts with sentinels, replicas and the master's stream, so a sentinel's PING waits for one turn
rather than for thousands of clients.

The loop yields to trio when another task has work, and otherwise every 100 ms
(`node/system/task_watch.py`). To be woken through trio costs more than a batch, so the loop waits
in its own poller as long as requests keep arriving. On macOS and in an embedded server, it cannot
tell, and yields after every second turn.

A handler whose read may be slow passes a cost estimate to `offload` (`node/engine/offloading.py`).
If it is high, a forked child computes the reply.

An idle server sleeps
=====================

Waking up is most of an idle server's cost. So it asks each component how long its work can wait
(`Component.idle_time`), and sleeps for up to a second. Servers wake on whole seconds, because a CPU
that is already awake does the same work faster. The PINGs with which sentinels detect failures
never slow down.

A busy server asks too, and ticks a component without work only once a second. A component whose
work comes from ordinary requests, such as sampling INFO's rates, declares `follows_load`. It is
ticked about three times a second, or at every tick once commands take a fifth of the time. Busy
servers spread the work of each second over that second, because requests would otherwise find all
of a host's cores taken at once.

Up to 25 batches of requests a second, a server still sleeps until its earliest work is due: the
next fsync, the first deadline of a key, or a check on a request that was left waiting. Subscribers
keep a router at ten ticks a second, and blocked clients their keys' masters too.
`tests/simulation/test_periodic_costs.py` limits the work that steady traffic causes.

Introspection is cheap
======================

After a failover, many clients reconnect at once and send INFO, HELLO, COMMAND or CLUSTER SLOTS. So
only CLIENT LIST may get more expensive with the number of clients. The other replies use caches and
running totals.
"""
