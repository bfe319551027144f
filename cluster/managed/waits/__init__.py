"""The clients that are blocked in routers, and wait for keys of this node.

`docs/internals/blocking.md` describes the protocol.

- :mod:`.transactions`: serves clients at the commit of the transaction that brings their data.
- :mod:`.forecast`, :mod:`.pushes`: which clients those will be, and what may follow their pops.
- :mod:`.departures`: keeps elements from clients that have left.
- :mod:`.queues`: decides whose turn it is.
- :mod:`.execution`: executes a client's command, and delivers the reply.
- :mod:`.waiter`: the state of a client, and of its router's connection.
- :mod:`.messages`: what the node pushes to the router.
"""
