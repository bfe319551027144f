"""The settings, users and functions that all nodes share, so that they appear as one server.

A change that comes through a router runs at one node, which stores the result in the sentinels'
catalog. All nodes follow the catalog, including nodes that restart or join later.

- :mod:`.scope`: which requests go through the catalog.
- :mod:`.component`: proposes changes, and tells the other parts when the catalog has changed.
- :mod:`.settings`: directives, which nodes keep in memory.
- :mod:`.users`: users, of which the catalog has the only list. :mod:`.user_commands` changes them
  from any node, and :mod:`.user_peers` waits for the other servers.
- :mod:`.baseline`: detects which shared settings the operator has since edited in a node's own
  files.
- :mod:`.libraries`: function libraries, which shards keep in their logs.

The definitions of search indexes are in `cluster/managed/modules/agreement.py`.
"""
