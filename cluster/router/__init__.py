"""The router: a proxy that presents a cluster as one server to clients without cluster support.

Its layers, each of which imports only those below it, even for type annotations:

- :mod:`.processes`, :mod:`.composition`, :mod:`.directives` and :mod:`.router` join the parts.
- :mod:`.administration`: INFO, CLIENT, MONITOR and other commands about the whole deployment.
- :mod:`.sessions`: takes each request from the engine, and keeps the client's state and order.
- :mod:`.execution`: runs plans as transactions, and collects the replies of several nodes.
- :mod:`.planning`: turns a request into steps for the shards, and merges their replies.
- :mod:`.client` and :mod:`.call`: the state of one client, and one of its requests.
- :mod:`.workers`: the processes of a router that uses several cores.
- :mod:`.upstream`: the connections to the nodes, the slot map, retries and recovery.
- :mod:`.encoded`: reads and writes encoded replies without fully decoding them.

A GET passes through :mod:`.sessions.guard`, :mod:`.client`, :mod:`.upstream.dispatcher` and
:mod:`.upstream.connection`, and nothing else.

The messages of a request
=========================

When requests arrive at random, few of them share a message, and each message wakes a process. So a
request's cost depends mostly on how many it causes. `tests/simulation/test_request_costs.py` checks
these numbers, which apply to each shard and replica involved.

Request                                         Router to    Master to     Replica to    Master to
                                                master       replica       master        router
----------------------------------------------  -----------  ------------  ------------  -----------
A read, also across shards if its slots have    1            0             0             1
not just changed

A read that renews the lease                    1            1             1             1

A write on one shard                            1            1             1             1

A pipeline or MULTI that writes across shards   2            2             2             2

The first round of a transaction prepares it, and the second commits it. Its client waits only for
the first. But later reads wait until the replicas have acknowledged the commit, like any other
change.

What shares a message
=====================

- **A lease request** travels with changes once the last request is 33 ms old. A read sends one of
  its own after 50 ms.
- **A request to fsync** travels with the prepare. The replica answers once, after the fsync. If
  another client's reply needs that offset sooner, the master asks for a separate acknowledgement,
  so that only the transaction waits for the disks.
- **A completion record** travels with its write. The router acknowledges records in front of other
  requests, every 512 replies or 256 KB, and separately only after an idle second.

What is periodic
================

At most four times a second, a router asks each shard whether its recent commits are durable. Unless
a later prepare has covered them, that costs an fsync on every member. At its next tick, it lets the
shards forget those transactions, with one message each. A shard that is about to hand over a slot
asks the other shards itself.

A router checks MULTI and PING against its own copy of the user's ACL rules. While clients send
these, it refreshes that copy every 50 ms. After 100 ms without any, the next one waits for the
refresh.

While a master publishes messages, it renews a lease on each other node's subscriptions every 400
ms, or about every 1.4 s if that node has none, over the cluster bus. The grants show that the links
work, so those nodes are not pinged as well. After a quiet spell, a message costs a packet for each
node, so the master sends its replies first.
"""
