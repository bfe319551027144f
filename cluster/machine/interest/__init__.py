"""Sends a published message only to the nodes that have subscribers for it.

Each node tells the others which channels and patterns its clients are subscribed to
(:mod:`.announcer`), and they skip it for all other messages (:mod:`.forwarder`). The conversation
(:mod:`.updates`) takes place on the link that carries the publisher's messages, and ends with that
link. A new link therefore starts without any filter, and so does a link to Redis, Valkey or an
older version of Sentrio, on which no conversation ever begins.

A message that is published after SUBSCRIBE was confirmed must be delivered, but a node that has
stalled must not hold up SUBSCRIBE. Leases reconcile the two:

1. A publisher skips a node only while it holds a lease from that node. It counts the lease from the
   moment of its request, and the grant arrives behind all earlier changes.
2. A node confirms SUBSCRIBE once every holder of a lease has acknowledged the change, or after the
   duration of a lease.

A node asks for leases only while it skips messages, so an idle cluster sends nothing.
"""
