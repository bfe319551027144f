"""The connections to the nodes, and the delivery of each request to the owner of its slot.

From the bottom up:

- :mod:`.node`, :mod:`.identity` and :mod:`.request`: where, as whom, and what is sent.
- :mod:`.errors`: the replies that the router gives when no node has given one.
- :mod:`.verified`: the logins that outlast their passwords.
- :mod:`.connection`: one pipelined connection. :mod:`.pool`: those of one identity.
- :mod:`.sequence`: keeps the order of a client's requests.
- :mod:`.overtaking`: finds the requests that a retry would reorder.
- :mod:`.dispatcher`: has the slot map, picks the node, and retries after redirects and failures.
- :mod:`.recovery`: learns what became of the writes on a broken connection.
- :mod:`.slow_reads`: fetches the replies to slow reads over connections of their own.
- :mod:`.probe` and :mod:`.discovery`: verify the identity of nodes, and fetch the slot map.
- :mod:`.connector` and :mod:`.watchdog`: open connections, and detect unresponsive nodes.
"""
