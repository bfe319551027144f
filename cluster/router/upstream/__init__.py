"""The connections to the nodes, and the delivery of each request to the owner of its slot.

From the bottom up:

- :mod:`.node`, :mod:`.identity` and :mod:`.request`: a node, a request's user, and a request.
- :mod:`.errors`: the error replies for requests that no node has answered.
- :mod:`.receipts`: keeps the order of messages that are published at different nodes.
- :mod:`.late_replies`: the requests whose replies wait for a disk, and are passed by others.
- :mod:`.connection`: one pipelined connection. :mod:`.pool`: one of them for each node.
- :mod:`.sequence`: keeps the order of a client's requests.
- :mod:`.overtaking`: finds the requests that a retry would reorder.
- :mod:`.slot_map`: the nodes, and the owner of each slot.
- :mod:`.dispatcher`: picks the node, and holds requests back until it can execute them.
- :mod:`.turns`: keeps later transactions from passing a request that waits for a lock.
- :mod:`.recovery`: finds out whether the writes on a broken connection were executed.
- :mod:`.slow_reads`: fetches the replies to slow reads over separate connections.
- :mod:`.probe` and :mod:`.discovery`: verify the identity of nodes, and fetch the slot map.
- :mod:`.connector` and :mod:`.watchdog`: open connections, and detect unresponsive nodes.
- :mod:`.supervisor`: follows redirects, and resends the requests of broken connections.
"""
