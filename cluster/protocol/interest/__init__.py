"""Sends a published message only to the nodes that have subscribers for it.

Each node tells the others which channels and patterns its clients are subscribed to
(:mod:`.announcer`), and the others send it only matching messages (:mod:`.forwarder`). These
updates (:mod:`.updates`) are exchanged on the link that carries the publisher's messages, and are
valid only as long as that link. A new link therefore starts without any filter. A link to Redis
or Valkey never gets a filter, because those servers send no updates.

A message that is published after SUBSCRIBE was confirmed must be delivered, but a node that has
stalled must not hold up SUBSCRIBE. Leases satisfy both requirements:

1. A publisher skips a node only while it holds a lease from that node. The lease runs from the
   moment of the request, and the grant arrives after all earlier subscription changes.
2. A node confirms SUBSCRIBE once every lease holder has acknowledged the change, or its lease
   has ended.

A node asks for leases only while it skips messages, so an idle cluster sends nothing.

A lease lasts half a second, so a stalled node delays SUBSCRIBE once, by that long.

A node without subscribers grants leases of up to two seconds, because each publishing master would
otherwise wake every node two or three times a second. Until those leases have ended, a SUBSCRIBE at
that node can wait for a stalled publisher for up to two seconds.

Beyond 400 updates per second or 512 kB of names, a node asks for all messages instead. Other nodes'
counts of its subscribers then lag by up to 100 ms, and leave out the excess names.
"""
