"""The clients that are blocked in routers, and wait for keys of this node.

`docs/internals/blocking.md` describes the protocol.

- :mod:`.transactions`: serves clients within the transaction that brings their data.
- :mod:`.queues`: decides whose turn it is.
- :mod:`.execution`: executes a client's command, and delivers the reply.
- :mod:`.waiter`: the state of a client, and of its router's connection.
- :mod:`.messages`: what the node pushes to the router.
"""
