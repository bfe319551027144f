"""The client-facing side of the router: request handling, ordering and connection state.

:mod:`.guard` classifies a request, and calls one handler. Handlers never call the guard: they
forward or postpone the request through its :class:`..client.Client`.

- :mod:`.auth_gate`, :mod:`.logins` and :mod:`.rights`: passwords, identities and the ACL.
- :mod:`.denials`: the clients in the ACL LOG of the nodes.
- :mod:`.cross_slot` and :mod:`.transactions`: requests with keys in several slots, and MULTI.
- :mod:`.watches`: WATCH.
- :mod:`.broadcasting` and :mod:`.scans`: requests for all masters, at once or in turn.
- :mod:`.blocking`: blocking commands.
- :mod:`.module_commands`: the keyless commands of modules.
- :mod:`.pubsub` and :mod:`.caching`: pub/sub and client-side caching.
- :mod:`.closing`: the orderly end of a connection.
- :mod:`.unsupported`: the commands that are refused.

Shared connections
==================

A client's state lives in the router, and all clients share the router's connections to the nodes.
When a request needs different settings from the previous one, the router first sends a command that
has no reply:

    CLUSTER IMPERSONATE <user> <proof> <database> <protocol> <modes> <watch> <count> [<turn>]
    GET cart:7

Only a request that has met a lock has a turn.

The node applies that user's current rules to each request. AUTH on such a connection only checks a
password and returns a *proof*, which the router keeps instead of the password
(`node/acl/proofs.py`). The proof includes the user's identity, so it is void for a namesake. AUTH,
ACL GETUSER and SCRIPT KILL use a second connection, so that they do not wait behind a script. After
a denial, the router sends `CLUSTER SESSIONS DENIED`, so that ACL LOG names the client.

WATCH
=====

The nodes keep a client's watched keys under a name, and EXEC gives that name and the number of
keys. If a node has fewer, the rest were lost with a connection, a master or a slot, and the
transaction fails. Across shards, this check runs under the keys' locks.

Client-side caching
===================

The router has the same tracking table as a node. Nodes report the reads of caching clients and the
changes to those keys, in order, and the router turns them into invalidations. Reports may be lost
when a connection ends or a slot moves, so both events clear the clients' caches.

Statistics
==========

The router counts a command when its reply is ready. A node pushes the duration of any command that
took at least 0.1 ms (`cluster/managed/timings.py`), and workers report their counts to the main
process.

Rare differences from one Redis
===============================

`docs/reference/router.md` has the common ones.

Request                      Through the router
---------------------------  -----------------------------------------------------------------------
In MULTI: AUTH, HELLO,       EXEC discards the transaction
subscribing, unsubscribing,
FCALL after a change of
functions, and CLIENT KILL,
LIST, NO-EVICT, NO-TOUCH,
PAUSE, REPLY, TRACKING,
UNBLOCK and UNPAUSE

In MULTI: FT.CURSOR and      With several shards, that command fails and the others run
FT.DROPINDEX DD. In a
script, also changes of
indexes and settings

A blocking command with      The pop follows the push by one round trip, so another request can see
keys on several shards       or take the element first, or hide a stream's entry with XGROUP SETID
                             or DESTROY. A group that is destroyed and created again meanwhile
                             causes no NOGROUP. Several elements go to the longest-waiting clients,
                             though not necessarily in order. A frozen router's clients lose their
                             turn after 250 ms

Several pushes to a key      The counts that LPUSH, RPUSH and ZADD return assume that those clients
with blocked clients, in     take their elements, even if one stops waiting before the commit
one batch across shards

HSCAN, SSCAN, ZSCAN          After a failover or slot move they start over, with a COUNT of 2,000 to
                             200,000. Like SCAN's, their cursors are valid on every router, but not
                             on nodes

During a key-by-key slot     Transactions, WATCH, scans, flushes, BGSAVE and requests with several
move                         keys may wait for the move. A key in transit may be counted twice or
                             not at all

A script across shards       It may be restarted, blocks only its own keys, and can be killed after
                             a write. `math.random` gets a new seed each time, SCAN's later pages
                             default to COUNT 500, and FUNCTION STATS does not show it

EVALSHA                      It gets NOSCRIPT if no remaining master has the script, and it is not
                             among the router's last 1,000 (32 MB)

Keyspace events              Those of one command on several shards come in any order, as do
                             messages after a flush in the same transaction. Those of a blocked
                             client's pop may follow the messages of later requests for other keys.
                             `keymiss` events differ in number for blocking commands and across
                             shards

CLIENT TRACKING              Caches are cleared when the router switches nodes. A key may be
                             invalidated needlessly or twice, even with NOLOOP, as when a script or
                             transaction is restarted, or a batch across shards serves blocked
                             clients. BCAST skips a master while it is down or owns no slot

MONITOR                      It also shows requests that a node then refuses. Lines from different
                             servers may be out of order

CONFIG GET                   Directives on which the masters differ are left out of a pattern's
                             matches, and refused by name. With several shards, so are `dir` and the
                             names of data files: take a backup instead of copying a file

Users
=====

In a cluster without a secret, a router needs the nodes' password as `requirepass`, and credentials
with all rights if the default user lacks them.

For commands that it answers, queues or splits itself, the router caches each user's rules. A change
clears that cache before it is acknowledged. A router that could not be reached keeps a revoked
right for as long as no node answers it.

Limits
======

The router stops reading from a client that has 1 MB of unanswered requests, unless it is blocked.
In each worker, the clients with 512 bytes or more divide that megabyte equally, down to 512 bytes
or one TLS record each. Under overload, further requests thus wait in the sockets and in the
clients. A client waits only for its own replies, so requests for a dead or paused shard can slow
the long pipelines of others, but never stop them. A client that has disconnected is read up to the
whole megabyte.

While a pause or an outage holds a client's writes, the router reads up to 1 MB of its input, to see
whether it has left. Each worker has 32 MB for that, or half of its part of `maxmemory-clients` if
that is less. The bytes count as the client's query buffer, in CLIENT LIST and for
`maxmemory-clients`.

The usual buffer limits and `maxmemory-clients` apply, also while the replies of several shards are
still arriving. Some replies are received in full, up to a limit for each shard: those of a
transaction that writes, those that several clients share, and what a script or command reads for
its own use.

The same limits govern the nodes' direct clients, but spare the connections of routers, sentinels
and masters. These never time out, are not evicted, and may always buffer 1 GB of input and 128 MB
of output. A node's `maxclients` does not count routers and sentinels, and has room for 32 more
connections, for replicas and tools. `CONFIG SET protected-mode yes` is refused if it would lock out
servers on other hosts.

Each worker runs at most 32 keyless module commands, such as FT.SEARCH, on a node at once. A master
rechecks 500 keys with blocked clients per tick (`hz`), so thousands of such keys delay wake-ups
after a slot move.
"""
