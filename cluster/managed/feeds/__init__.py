"""Sends a node's published messages and keyspace events to the routers that subscribe to them.

A *message feed* is the connection on which a router gets them (`cluster/router/sessions/pubsub/`).
:mod:`.frames` has the wire format, and :mod:`.component` the node's side.
"""
