"""Pub/sub for the router's clients.

- :mod:`.ordering`: merges the messages from all nodes, in each publisher's order.
- :mod:`.feed`: the connection to one node, and whether it may have missed a message.
- :mod:`.pending`: holds back the messages that would overtake a change of subscriptions.
- :mod:`.subscriptions`: the clients' commands, which are confirmed once the nodes know of them.

Feeds
=====

A router process with subscribers has a *feed* from every node, on which it registers their
subscriptions. A node sends only what was published on it and committed, so each message arrives
once.

Even replicas and empty masters know all subscriptions, so they are ready to serve. The price is
that a change of subscriptions costs a request to every node. SUBSCRIBE is confirmed once they have
acknowledged it, but does not wait for a failed master.

Order
=====

A client may publish at two masters in turn, and the second feed may be faster. So dependencies
travel with the requests. The first master returns a receipt with the message's position in its
feed. The publisher's router sends that receipt ahead of the second message, and the subscriber's
router holds the second message until it has that position.

No publisher waits for a subscriber's router. The shards of a transaction send its messages when
they prepare, and the router delivers them in the order of their steps once it learns of the commit.

A message could also overtake a SUBSCRIBE, which travels on the feeds. So while the masters have not
acknowledged a change, its worker holds back the requests that may publish to a matching channel
(`pending.py`). Scripts and the writes of modules may publish anywhere.

Gaps
====

The router disconnects its subscribers, and logs why, whenever they may have missed a message:

- The feed of a node with slots ends, skips a position or falls 128 MB behind.
- A node has published while it lacked a confirmed subscription.
- A master that has not failed lacks one for seven seconds, or is silent for `router-timeout`.
- A publisher has got its reply from a successor, and so has no receipt, while the replaced master's
  feed may still bring the message.
- Messages have waited in the router for `router-timeout`, or take 128 MB.

What a client can notice
========================

When the router disconnects a subscriber, the connection's messages stop at once, its cache is
invalidated, and no further request is executed. It first gets the replies to the earlier ones, so a
connection may carry both commands and subscriptions. A blocking command ends without losing a pop.
What has no reply after `router-drain-timeout` gets UNCONFIRMED.

Within one worker, a message or keyspace event follows the earlier changes of subscriptions that
match it, even unconfirmed ones. Its request waits for them, as does any script, but not for a node
that has been silent for half a second. Across workers and routers, await the confirmation before
you publish. Do so too if SUBSCRIBE is pipelined behind another kind of request, such as AUTH or
SELECT.

SUBSCRIBE waits for an unreachable master until that is replaced or declared failed, and disconnects
the client after `router-timeout`. If a shard that was declared failed keeps serving others,
subscribers are disconnected only once the router reaches it again.

Clients that publish or subscribe directly at a node get Redis Cluster's guarantee: messages are
ordered per node, and may be lost. If another node has just stalled, their SUBSCRIBE can wait for up
to two seconds.
"""
