"""What the nodes of a cluster share besides slots, so that routers can present them as one server.

- :mod:`.settings`: directives, users and scripts that were set through a router.
- :mod:`.baseline`: notices which of them the operator has since edited in a node's own files.
- :mod:`.trust`: the links on which all of it may travel.
- :mod:`.routers`: the addresses of the routers.

`cluster/machine/shared_table.py` stores all of it, and `anti_entropy.py` beside it spreads it.
"""
