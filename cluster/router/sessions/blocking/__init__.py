"""The blocking commands of the router's clients.

A blocked client waits in the router, and occupies no connection to a node. The router registers the
wait with the nodes, which serve it, or report when it can end.

- :mod:`.routing`: the handlers.
- :mod:`.registry`: keeps the waits registered, through failovers and slot moves.
- :mod:`.waiter`: connects a command that waits for keys with its client and the nodes.
- :mod:`.returns`: has the pops of clients that have left undone.
- :mod:`.wait_machine`: the rules of such a command, without I/O.
- :mod:`.replicas`: WAIT and WAITAOF.

:mod:`sentrio.cluster.managed.waits` describes the protocol.

What a client can notice
========================

- The node decides whether a pop has come before a timeout or CLIENT UNBLOCK. So a timeout takes one
  round trip longer, and waits for a failover to end. If the node has not decided within a second,
  CLIENT UNBLOCK replies 1, although the client may still get an element.
- Once the router has seen a client leave, no later push goes to that client. For pushes through
  another worker or router, that holds as soon as the news has reached the node. An element that
  was already popped goes back. Requests that were pipelined behind the blocked one are dropped,
  unless the client closed its side right after sending them.
- A pop with keys on several shards cannot be recalled once the router has sent it. If the node
  postpones it, it can take an element that was pushed through another worker or router after its
  client left. That element goes back too.
- The router cannot tell a client that has closed only its sending side from one that has left. Such
  a client can get nil although there is data, where Redis would pop. Keep the connection open until
  the reply arrives.
- If XGROUP SETID moves a group back, its blocked clients get the older entries within a moment. In
  Redis, they wait for the next entry.
- A node stops popping for a router when their connection closes, or after two seconds of silence.
- A transaction across shards serves clients when its commit reaches their shard. Until then they
  can time out, leave, be unblocked or be served from another key, and the element goes to the next
  client or stays in its queue.
- The client is served like one with keys on several shards while BLMOVE's destination is locked by
  a transaction, or while its slot is moving. Such a lock can outlast the transaction's reply by a
  moment.
- After a failover or a slot move, the router needs a moment to queue the client at the new master.
  The same worker holds back its requests meanwhile, for up to 0.3 seconds. Data that others add and
  remove within that moment are missed. Colocation moves slots too.
- Clients that block directly at a node come first, except for data from a transaction across
  shards.
"""
