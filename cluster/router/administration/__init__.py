"""The commands about the deployment as a whole (`docs/reference/router-administration.md`).

- :mod:`.server_commands`: routes ROLE and INFO.
- :mod:`.settings`: CONFIG SET and GET, and the directives that routers copy from the nodes.
- :mod:`.info` and :mod:`.reports`: merge the masters' INFO, logs and statistics.
- :mod:`.clients` and :mod:`.monitoring`: CLIENT and MONITOR over all nodes and routers.
- :mod:`.colocation`: moves hot slots together, where :mod:`sentrio.cluster.placement` allows.
- :mod:`.worker_state` and :mod:`.worker_totals`: make a router's processes look like one.
- :mod:`.peers`: finds the nodes and the other routers, and connects to them on a client's behalf.
"""
